// A cloud controller manager for scripts/soak.d/cloud-controller. The controllers are those of k8s.io/cloud-provider.
//
// The cloud is the directory that CLOUD names. instances/NAME describes a machine in JSON, and is deleted with it.
// The provider writes balancers/NAME, which lists the nodes behind the load balancer of the Service NAME.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	cloudprovider "k8s.io/cloud-provider"
	"k8s.io/cloud-provider/app"
	"k8s.io/cloud-provider/app/config"
	"k8s.io/cloud-provider/names"
	"k8s.io/cloud-provider/options"
	"k8s.io/component-base/cli"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/klog/v2"
)

const (
	providerName    = "soak"
	balancerAddress = "198.51.100.80"
)

type instance struct {
	Type      string
	Zone      string
	Addresses []v1.NodeAddress
	Stopped   bool
}

type cloud struct{ directory string }

func main() {
	cloudprovider.RegisterCloudProvider(providerName, func(io.Reader) (cloudprovider.Interface, error) {
		return cloud{os.Getenv("CLOUD")}, nil
	})
	flags, err := options.NewCloudControllerManagerOptions()
	if err != nil {
		klog.Fatal(err)
	}
	initialize := func(config *config.CompletedConfig) cloudprovider.Interface {
		provider, err := cloudprovider.InitCloudProvider(config.ComponentConfig.KubeCloudShared.CloudProvider.Name, "")
		if err != nil {
			klog.Fatal(err)
		}
		return provider
	}
	os.Exit(cli.Run(app.NewCloudControllerManagerCommand(flags, initialize, app.DefaultInitFuncConstructors,
		names.CCMControllerAliases(), cliflag.NamedFlagSets{}, wait.NeverStop)))
}

func (cloud) Initialize(cloudprovider.ControllerClientBuilder, <-chan struct{}) {}
func (c cloud) LoadBalancer() (cloudprovider.LoadBalancer, bool)                { return c, true }
func (c cloud) InstancesV2() (cloudprovider.InstancesV2, bool)                  { return c, true }
func (cloud) Instances() (cloudprovider.Instances, bool)                        { return nil, false }
func (cloud) Zones() (cloudprovider.Zones, bool)                                { return nil, false }
func (cloud) Clusters() (cloudprovider.Clusters, bool)                          { return nil, false }
func (cloud) Routes() (cloudprovider.Routes, bool)                              { return nil, false }
func (cloud) ProviderName() string                                              { return providerName }
func (cloud) HasClusterID() bool                                                { return true }

// find looks a machine up by the node's provider ID, or by its name if it has none.
func (c cloud) find(node *v1.Node) (name string, found instance, err error) {
	name = node.Name
	if node.Spec.ProviderID != "" {
		name = strings.TrimPrefix(node.Spec.ProviderID, providerName+"://")
	}
	text, err := os.ReadFile(filepath.Join(c.directory, "instances", name))
	if err == nil {
		err = json.Unmarshal(text, &found)
	}
	return name, found, err
}

func (c cloud) InstanceExists(_ context.Context, node *v1.Node) (bool, error) {
	_, _, err := c.find(node)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func (c cloud) InstanceShutdown(_ context.Context, node *v1.Node) (bool, error) {
	_, found, err := c.find(node)
	return found.Stopped, err
}

func (c cloud) InstanceMetadata(_ context.Context, node *v1.Node) (*cloudprovider.InstanceMetadata, error) {
	name, found, err := c.find(node)
	if err != nil {
		return nil, err
	}
	return &cloudprovider.InstanceMetadata{
		ProviderID:    providerName + "://" + name,
		InstanceType:  found.Type,
		NodeAddresses: found.Addresses,
		Zone:          found.Zone,
		Region:        "north",
	}, nil
}

func (c cloud) balancer(service *v1.Service) string {
	return filepath.Join(c.directory, "balancers", service.Name)
}

func balancerStatus() *v1.LoadBalancerStatus {
	return &v1.LoadBalancerStatus{Ingress: []v1.LoadBalancerIngress{{IP: balancerAddress}}}
}

func (c cloud) GetLoadBalancer(_ context.Context, _ string, service *v1.Service) (*v1.LoadBalancerStatus, bool, error) {
	_, err := os.Stat(c.balancer(service))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	return balancerStatus(), err == nil, err
}

func (cloud) GetLoadBalancerName(_ context.Context, _ string, service *v1.Service) string {
	return service.Name
}

func (c cloud) EnsureLoadBalancer(ctx context.Context, cluster string, service *v1.Service, nodes []*v1.Node) (*v1.LoadBalancerStatus, error) {
	return balancerStatus(), c.UpdateLoadBalancer(ctx, cluster, service, nodes)
}

func (c cloud) UpdateLoadBalancer(_ context.Context, _ string, service *v1.Service, nodes []*v1.Node) error {
	var backends []string
	for _, node := range nodes {
		backends = append(backends, node.Name)
	}
	slices.Sort(backends)
	return os.WriteFile(c.balancer(service), []byte(strings.Join(backends, " ")+"\n"), 0o644)
}

func (c cloud) EnsureLoadBalancerDeleted(_ context.Context, _ string, service *v1.Service) error {
	return os.RemoveAll(c.balancer(service))
}
