// An ordinary controller-runtime operator for `scripts/soak operators`: leader election, server-side apply, a mutating and a
// validating webhook, and conversion. It writes the URL of each Upstream into a ConfigMap of the same name.
package main

import (
	"context"
	"errors"
	"log"
	"strings"

	corev1 "k8s.io/api/core/v1"
	corev1apply "k8s.io/client-go/applyconfigurations/core/v1"
	metav1apply "k8s.io/client-go/applyconfigurations/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

type reconciler struct{ client.Client }

func (r reconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	var upstream Upstream
	if err := r.Get(ctx, request.NamespacedName, &upstream); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	owner := metav1apply.OwnerReference().WithAPIVersion(group + "/v1").WithKind("Upstream").
		WithName(upstream.Name).WithUID(upstream.UID).WithController(true)
	config := corev1apply.ConfigMap(upstream.Name, upstream.Namespace).WithOwnerReferences(owner).
		WithData(map[string]string{"url": upstream.Spec.Scheme + "://" + upstream.Spec.Address})
	if err := r.Apply(ctx, config, client.FieldOwner("upstream-operator"), client.ForceOwnership); err != nil {
		return ctrl.Result{}, err
	}
	upstream.Status.ObservedGeneration = upstream.Generation
	return ctrl.Result{}, r.Status().Update(ctx, &upstream)
}

// hooks is registered for v1 only, so requests in v2 reach it through conversion.
type hooks struct{}

func (hooks) Default(_ context.Context, upstream *Upstream) error {
	if upstream.Spec.Scheme == "" {
		upstream.Spec.Scheme = "https"
	}
	return nil
}

func (hooks) ValidateCreate(_ context.Context, upstream *Upstream) (admission.Warnings, error) {
	if strings.HasPrefix(upstream.Spec.Address, "localhost:") {
		return nil, errors.New("localhost is not an upstream")
	}
	if upstream.Spec.Scheme == "http" {
		return admission.Warnings{"http is not encrypted"}, nil
	}
	return nil, nil
}

func (h hooks) ValidateUpdate(ctx context.Context, old, upstream *Upstream) (admission.Warnings, error) {
	if old.Spec.Scheme != upstream.Spec.Scheme {
		return nil, errors.New("the scheme is immutable")
	}
	return h.ValidateCreate(ctx, upstream)
}

func (hooks) ValidateDelete(_ context.Context, upstream *Upstream) (admission.Warnings, error) {
	if upstream.Labels["protected"] == "true" {
		return nil, errors.New("the upstream is protected")
	}
	return nil, nil
}

func register(manager ctrl.Manager) error {
	return errors.Join(
		ctrl.NewControllerManagedBy(manager).For(&Upstream{}).Owns(&corev1.ConfigMap{}).Complete(reconciler{manager.GetClient()}),
		ctrl.NewWebhookManagedBy(manager, &Upstream{}).WithDefaulter(hooks{}).WithValidator(hooks{}).Complete(),
	)
}

func run() error {
	addTypes(scheme.Scheme)
	manager, err := ctrl.NewManager(ctrl.GetConfigOrDie(), ctrl.Options{LeaderElection: true, LeaderElectionID: "upstream-operator"})
	if err != nil {
		return err
	}
	if err := register(manager); err != nil {
		return err
	}
	return manager.Start(ctrl.SetupSignalHandler())
}

func main() {
	ctrl.SetLogger(zap.New())
	if err := run(); err != nil {
		log.Fatal(err)
	}
}
