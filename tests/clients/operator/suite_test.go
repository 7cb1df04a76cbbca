// An envtest suite for `scripts/soak sandbox`. With KUBEBUILDER_ASSETS, it runs against kube-apiserver instead.
package main

import (
	"bytes"
	_ "embed"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
)

//go:embed operator.yaml
var manifest []byte

var hasControllers = flag.Bool("controllers", false, "the cluster runs the built-in controllers")

const namespace = "suite"

type suite struct {
	client.Client
	config *rest.Config
}

func TestOperator(t *testing.T) {
	s := start(t)
	must(t, s.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}))
	t.Run("admission", s.admission)
	t.Run("reconciliation", s.reconciliation)
	t.Run("rbac", s.rbac)
	if *hasControllers {
		t.Run("built-in controllers", s.builtInControllers)
	} else {
		t.Run("own status", s.ownStatus)
	}
}

func start(t *testing.T) suite {
	ctrl.SetLogger(zap.New())
	addTypes(scheme.Scheme)
	paths := []string{filepath.Join(t.TempDir(), "operator.yaml")}
	must(t, os.WriteFile(paths[0], bytes.ReplaceAll(manifest, []byte("CA_BUNDLE"), []byte(`""`)), 0o600))
	environment := envtest.Environment{CRDDirectoryPaths: paths, WebhookInstallOptions: envtest.WebhookInstallOptions{Paths: paths}}
	t.Cleanup(func() { must(t, environment.Stop()) })
	config, err := environment.Start()
	must(t, err)

	local := environment.WebhookInstallOptions
	server := webhook.NewServer(webhook.Options{Host: local.LocalServingHost, Port: local.LocalServingPort, CertDir: local.LocalServingCertDir})
	manager, err := ctrl.NewManager(config, ctrl.Options{
		WebhookServer:           server,
		Metrics:                 metrics.Options{BindAddress: "0"},
		LeaderElection:          true,
		LeaderElectionID:        "suite",
		LeaderElectionNamespace: "default",
	})
	must(t, err)
	must(t, register(manager))
	stopped := make(chan error)
	go func() { stopped <- manager.Start(t.Context()) }()
	t.Cleanup(func() { must(t, <-stopped) })
	eventually(t, func() bool { return server.StartedChecker()(nil) == nil })

	direct, err := client.New(config, client.Options{})
	must(t, err)
	return suite{direct, config}
}

func (s suite) admission(t *testing.T) {
	upstream := &Upstream{ObjectMeta: named("loop")}
	upstream.Spec.Address = "localhost:80"
	if err := s.Create(t.Context(), upstream); err == nil || !strings.Contains(err.Error(), "localhost is not an upstream") {
		t.Fatalf("expected the webhook's denial, got %v", err)
	}
}

func (s suite) reconciliation(t *testing.T) {
	upstream := &UpstreamV2{ObjectMeta: named("db")}
	upstream.Spec.Host, upstream.Spec.Port = "db.example.com", 5432
	must(t, s.Create(t.Context(), upstream))
	eventually(t, func() bool { return s.read(t, upstream) && upstream.Status.ObservedGeneration == 1 })
	config := &corev1.ConfigMap{ObjectMeta: named("db")}
	must(t, s.Delete(t.Context(), config))
	eventually(t, func() bool { return s.read(t, config) && config.Data["url"] == "https://db.example.com:5432" })
}

func (s suite) rbac(t *testing.T) {
	config := rest.CopyConfig(s.config)
	config.Impersonate.UserName = "ann"
	ann, err := client.New(config, client.Options{})
	must(t, err)
	list := func() error { return ann.List(t.Context(), &corev1.PodList{}, client.InNamespace(namespace)) }
	if err := list(); !apierrors.IsForbidden(err) {
		t.Fatalf("expected Forbidden, got %v", err)
	}
	must(t, s.Create(t.Context(), &rbacv1.RoleBinding{
		ObjectMeta: named("ann"),
		RoleRef:    rbacv1.RoleRef{Kind: "ClusterRole", Name: "cluster-admin"},
		Subjects:   []rbacv1.Subject{{Kind: "User", Name: "ann"}},
	}))
	eventually(t, func() bool { return list() == nil })
}

func (s suite) builtInControllers(t *testing.T) {
	deployment := s.createDeployment(t)
	eventually(t, func() bool { return s.read(t, deployment) && deployment.Status.AvailableReplicas == 1 })
	must(t, s.Delete(t.Context(), &Upstream{ObjectMeta: named("db")}))
	eventually(t, func() bool { return !s.read(t, &corev1.ConfigMap{ObjectMeta: named("db")}) })
	whole := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}
	must(t, s.Delete(t.Context(), whole))
	eventually(t, func() bool { return !s.read(t, whole) })
}

func (s suite) ownStatus(t *testing.T) {
	deployment := s.createDeployment(t)
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node-1"}}
	must(t, s.Create(t.Context(), node))
	pod := &corev1.Pod{ObjectMeta: named("single"), Spec: deployment.Spec.Template.Spec}
	pod.Spec.NodeName = node.Name
	must(t, s.Create(t.Context(), pod))

	deployment.Status.Replicas = 7
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	pod.Status.Phase = corev1.PodRunning
	versions := map[client.Object]string{}
	for _, object := range []client.Object{deployment, node, pod} {
		must(t, s.Status().Update(t.Context(), object))
		versions[object] = object.GetResourceVersion()
	}
	// Longer than Shoal takes to declare a node dead.
	time.Sleep(15 * time.Second)
	for object, version := range versions {
		if !s.read(t, object) || object.GetResourceVersion() != version {
			t.Errorf("the cluster changed or deleted %T %s", object, object.GetName())
		}
	}
}

func (s suite) createDeployment(t *testing.T) *appsv1.Deployment {
	deployment := &appsv1.Deployment{ObjectMeta: named("web")}
	deployment.Spec.Template.Labels = map[string]string{"app": "web"}
	deployment.Spec.Template.Spec.Containers = []corev1.Container{{Name: "web", Image: "example.invalid/web"}}
	deployment.Spec.Selector = &metav1.LabelSelector{MatchLabels: deployment.Spec.Template.Labels}
	must(t, s.Create(t.Context(), deployment))
	return deployment
}

// read refreshes the object, and returns whether it exists.
func (s suite) read(t *testing.T, object client.Object) bool {
	t.Helper()
	err := s.Get(t.Context(), client.ObjectKeyFromObject(object), object)
	must(t, client.IgnoreNotFound(err))
	return err == nil
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out")
		}
	}
}

func named(name string) metav1.ObjectMeta { return metav1.ObjectMeta{Namespace: namespace, Name: name} }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
