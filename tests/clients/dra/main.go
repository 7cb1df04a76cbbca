// A DRA driver without hardware, built on Kubernetes' helper library as vendors' drivers are.
//
// It publishes two devices, each the null device under another name. While the file $HANG exists, preparations hang.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	resourceapi "k8s.io/api/resource/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/dynamic-resource-allocation/kubeletplugin"
	"k8s.io/dynamic-resource-allocation/resourceslice"
)

const (
	driverName = "dra.soak"
	cdiKind    = "k8s." + driverName + "/claim"
)

var deviceNames = []string{"gpu-0", "gpu-1"}

type driver struct {
	node   string
	client kubernetes.Interface
}

func cdiFile(claim types.UID) string {
	return filepath.Join("/var/run/cdi", driverName+"-"+string(claim)+".json")
}

func (d *driver) PrepareResourceClaims(ctx context.Context, claims []*resourceapi.ResourceClaim) (map[types.UID]kubeletplugin.PrepareResult, error) {
	if _, err := os.Stat(os.Getenv("HANG")); err == nil {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	results := map[types.UID]kubeletplugin.PrepareResult{}
	for _, claim := range claims {
		devices, err := d.prepare(ctx, claim)
		results[claim.UID] = kubeletplugin.PrepareResult{Devices: devices, Err: err}
	}
	return results, nil
}

// prepare writes the claim's CDI file, and reports its devices in the claim's status.
func (d *driver) prepare(ctx context.Context, claim *resourceapi.ResourceClaim) ([]kubeletplugin.Device, error) {
	var prepared []kubeletplugin.Device
	var described []any
	claim = claim.DeepCopy()
	claim.Status.Devices = nil
	for _, result := range claim.Status.Allocation.Devices.Results {
		name := string(claim.UID) + "-" + result.Device
		described = append(described, map[string]any{"name": name, "containerEdits": map[string]any{
			"env":         []string{"DEVICE=" + result.Device, "PREPARED_BY=" + os.Getenv("VERSION")},
			"deviceNodes": []any{map[string]string{"path": "/dev/" + result.Device, "hostPath": "/dev/null"}},
		}})
		prepared = append(prepared, kubeletplugin.Device{
			Requests: []string{result.Request}, PoolName: result.Pool, DeviceName: result.Device,
			CDIDeviceIDs: []string{cdiKind + "=" + name},
		})
		claim.Status.Devices = append(claim.Status.Devices, resourceapi.AllocatedDeviceStatus{
			Driver: driverName, Pool: result.Pool, Device: result.Device,
		})
	}
	spec, err := json.Marshal(map[string]any{"cdiVersion": "0.6.0", "kind": cdiKind, "devices": described})
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(cdiFile(claim.UID), spec, 0o600); err != nil {
		return nil, err
	}
	_, err = d.client.ResourceV1().ResourceClaims(claim.Namespace).UpdateStatus(ctx, claim, metav1.UpdateOptions{})
	return prepared, err
}

func (d *driver) UnprepareResourceClaims(_ context.Context, claims []kubeletplugin.NamespacedObject) (map[types.UID]error, error) {
	results := map[types.UID]error{}
	for _, claim := range claims {
		err := os.Remove(cdiFile(claim.UID))
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		results[claim.UID] = err
	}
	return results, nil
}

func (d *driver) HandleError(_ context.Context, err error, message string) {
	log.Printf("%s: %v", message, err)
}

func (d *driver) WatchHealthStatus(ctx context.Context, reports chan<- kubeletplugin.DeviceHealthReport) error {
	for {
		var report kubeletplugin.DeviceHealthReport
		for _, name := range deviceNames {
			report.Devices = append(report.Devices, kubeletplugin.DeviceHealth{
				PoolName: d.node, DeviceName: name, Health: kubeletplugin.HealthStatusHealthy, LastUpdated: time.Now(),
			})
		}
		select {
		case reports <- report:
		case <-ctx.Done():
			return nil
		}
		select {
		case <-time.After(10 * time.Second):
		case <-ctx.Done():
			return nil
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	d := &driver{node: os.Getenv("NODE_NAME"), client: must(kubernetes.NewForConfig(must(rest.InClusterConfig())))}
	if err := os.MkdirAll(filepath.Join(kubeletplugin.KubeletPluginsDir, driverName), 0o700); err != nil {
		log.Fatal(err)
	}
	helper := must(kubeletplugin.Start(ctx, d,
		kubeletplugin.DriverName(driverName),
		kubeletplugin.KubeClient(d.client),
		kubeletplugin.NodeName(d.node),
		kubeletplugin.RollingUpdate(types.UID(os.Getenv("POD_UID"))),
	))
	defer helper.Stop()
	var slice resourceslice.Slice
	for _, name := range deviceNames {
		slice.Devices = append(slice.Devices, resourceapi.Device{Name: name})
	}
	pools := map[string]resourceslice.Pool{d.node: {Slices: []resourceslice.Slice{slice}}}
	if err := helper.PublishResources(ctx, resourceslice.DriverResources{Pools: pools}); err != nil {
		log.Fatal(err)
	}
	<-ctx.Done()
}
