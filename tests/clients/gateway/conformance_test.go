// Package gateway runs the conformance suite of Gateway API. See scripts/soak.d/gateway.
package gateway

import (
	"testing"

	"sigs.k8s.io/gateway-api/conformance"
)

func TestConformance(t *testing.T) {
	conformance.RunConformance(t)
}
