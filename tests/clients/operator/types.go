package main

import (
	"fmt"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/controller-runtime/pkg/conversion"
)

const group = "soak.example.com"

// Status is the same in both versions.
type Status struct {
	ObservedGeneration int64 `json:"observedGeneration,omitempty"`
}

// Upstream is the storage version, v1. It has one field for the host and the port.
type Upstream struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              struct {
		Address string `json:"address"`
		Scheme  string `json:"scheme,omitempty"`
	} `json:"spec"`
	Status Status `json:"status"`
}

// UpstreamV2 has separate fields for the host and the port.
type UpstreamV2 struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`
	Spec              struct {
		Host   string `json:"host"`
		Port   int    `json:"port"`
		Scheme string `json:"scheme,omitempty"`
	} `json:"spec"`
	Status Status `json:"status"`
}

// UpstreamList is a list in the storage version.
type UpstreamList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []Upstream `json:"items"`
}

func addTypes(scheme *runtime.Scheme) {
	v1 := schema.GroupVersion{Group: group, Version: "v1"}
	scheme.AddKnownTypes(v1, &Upstream{}, &UpstreamList{})
	scheme.AddKnownTypeWithName(schema.GroupVersionKind{Group: group, Version: "v2", Kind: "Upstream"}, &UpstreamV2{})
	metav1.AddToGroupVersion(scheme, v1)
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Group: group, Version: "v2"})
}

// Hub marks the version through which all conversions go.
func (*Upstream) Hub() {}

// ConvertTo converts to v1.
func (u *UpstreamV2) ConvertTo(hub conversion.Hub) error {
	to := hub.(*Upstream)
	to.ObjectMeta, to.Status, to.Spec.Scheme = u.ObjectMeta, u.Status, u.Spec.Scheme
	to.Spec.Address = fmt.Sprintf("%s:%d", u.Spec.Host, u.Spec.Port)
	return nil
}

// ConvertFrom converts from v1.
func (u *UpstreamV2) ConvertFrom(hub conversion.Hub) (err error) {
	from := hub.(*Upstream)
	u.ObjectMeta, u.Status, u.Spec.Scheme = from.ObjectMeta, from.Status, from.Spec.Scheme
	host, port, hasPort := strings.Cut(from.Spec.Address, ":")
	u.Spec.Host = host
	if hasPort {
		u.Spec.Port, err = strconv.Atoi(port)
	}
	return err
}

// DeepCopyObject implements runtime.Object.
func (u *Upstream) DeepCopyObject() runtime.Object {
	copied := *u
	u.ObjectMeta.DeepCopyInto(&copied.ObjectMeta)
	return &copied
}

// DeepCopyObject implements runtime.Object.
func (u *UpstreamV2) DeepCopyObject() runtime.Object {
	copied := *u
	u.ObjectMeta.DeepCopyInto(&copied.ObjectMeta)
	return &copied
}

// DeepCopyObject implements runtime.Object.
func (l *UpstreamList) DeepCopyObject() runtime.Object {
	copied := &UpstreamList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for i := range l.Items {
		copied.Items = append(copied.Items, *l.Items[i].DeepCopyObject().(*Upstream))
	}
	return copied
}
