// Command podsecurity creates generated pods as dry runs, in namespaces with Pod Security labels, and compares each
// denial and warning with the verdict of k8s.io/pod-security-admission.
package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
	"sigs.k8s.io/yaml"
)

const shownMax = 20

type client struct {
	http   http.Client
	server string
}

type response struct {
	code     int
	body     []byte
	warnings []utilnet.WarningHeader
}

func main() {
	kubeconfig := flag.String("kubeconfig", "", "the admin.kubeconfig of a Shoal node")
	seed := flag.Uint64("seed", 1, "seed of the generator")
	count := flag.Int("count", 1000, "number of pods")
	flag.Parse()

	c := newClient(*kubeconfig)
	g := &generator{Rand: rand.New(rand.NewPCG(*seed, 0))}
	evaluator := must(policy.NewEvaluator(policy.DefaultChecks(), nil))
	c.createNamespace(object{"metadata": object{"name": "unlabelled"}})
	var invalid, violating, different int
	for range *count {
		pod := g.pod()
		// The checks run on the pod with its defaults, which an unlabelled namespace returns.
		accepted := c.post("namespaces/unlabelled/pods?dryRun=All", pod)
		if accepted.code == http.StatusUnprocessableEntity {
			invalid++
			continue
		} else if accepted.code != http.StatusCreated {
			log.Fatalf("failed to create a pod in the unlabelled namespace: %s", accepted.body)
		}
		var defaulted corev1.Pod
		check(json.Unmarshal(accepted.body, &defaulted))
		standard, mode := g.standard(), pick(g, "enforce", "enforce", "warn")
		removeNewSafeSysctls(standard, &defaulted.Spec)
		result := policy.AggregateCheckResults(evaluator.EvaluatePod(standard, &defaulted.ObjectMeta, &defaulted.Spec))
		want := ""
		if !result.Allowed {
			violating++
			prefix := map[string]string{"enforce": `403 pods "p" is forbidden: violates`, "warn": "would violate"}[mode]
			want = fmt.Sprintf("%s PodSecurity %q: %s", prefix, standard, result.ForbiddenDetail())
		}
		if got := c.verdict(c.namespace(mode, standard), pod); got != want {
			if different++; different <= shownMax {
				fmt.Printf("%s %s %s\n  Kubernetes: %s\n  Shoal:      %s\n", mode, standard, must(json.Marshal(pod)), want, got)
			}
		}
	}
	fmt.Printf("%d pods: %d invalid, %d violating, %d different\n", *count, invalid, violating, different)
	if different > 0 || invalid > *count/2 {
		os.Exit(1)
	}
}

// removeNewSafeSysctls hides the two sysctls that are safe from Kubernetes 1.37 on, because the library is that of 1.36.
func removeNewSafeSysctls(standard api.LevelVersion, spec *corev1.PodSpec) {
	if spec.SecurityContext == nil || standard.Version.Older(api.MajorMinorVersion(1, 37)) {
		return
	}
	spec.SecurityContext.Sysctls = slices.DeleteFunc(spec.SecurityContext.Sysctls, func(sysctl corev1.Sysctl) bool {
		return sysctl.Name == "net.ipv4.tcp_slow_start_after_idle" || sysctl.Name == "net.ipv4.tcp_notsent_lowat"
	})
}

// newClient reads the first cluster and user of a kubeconfig. client-go would take much longer to build.
func newClient(path string) *client {
	var kubeconfig struct {
		Clusters []struct {
			Cluster struct {
				Server     string
				ServerName string `json:"tls-server-name"`
				CA         []byte `json:"certificate-authority-data"`
			}
		}
		Users []struct {
			User struct {
				Certificate []byte `json:"client-certificate-data"`
				Key         []byte `json:"client-key-data"`
			}
		}
	}
	check(yaml.Unmarshal(must(os.ReadFile(path)), &kubeconfig))
	cluster, user := kubeconfig.Clusters[0].Cluster, kubeconfig.Users[0].User
	config := &tls.Config{
		ServerName:   cluster.ServerName,
		RootCAs:      x509.NewCertPool(),
		Certificates: []tls.Certificate{must(tls.X509KeyPair(user.Certificate, user.Key))},
	}
	config.RootCAs.AppendCertsFromPEM(cluster.CA)
	return &client{http.Client{Transport: &http.Transport{TLSClientConfig: config}}, cluster.Server}
}

// verdict returns the status and message of a denial, or the warnings about Pod Security.
func (c *client) verdict(namespace string, pod object) string {
	r := c.post("namespaces/"+namespace+"/pods?dryRun=All", pod)
	if r.code != http.StatusCreated {
		var status metav1.Status
		check(json.Unmarshal(r.body, &status))
		return fmt.Sprintf("%d %s", r.code, status.Message)
	}
	var warnings []string
	for _, warning := range r.warnings {
		if strings.Contains(warning.Text, "PodSecurity") {
			warnings = append(warnings, warning.Text)
		}
	}
	return strings.Join(warnings, "\n")
}

var namespaces = map[string]bool{}

// namespace returns the name of a namespace with these labels, and creates it on first use.
func (c *client) namespace(mode string, standard api.LevelVersion) string {
	name := strings.NewReplacer(":", "-", ".", "-").Replace(mode + "-" + standard.String())
	if label := "pod-security.kubernetes.io/" + mode; !namespaces[name] {
		namespaces[name] = true
		labels := object{label: standard.Level, label + "-version": standard.Version.String()}
		c.createNamespace(object{"metadata": object{"name": name, "labels": labels}})
	}
	return name
}

// createNamespace creates a namespace, and its default ServiceAccount in case the controller has not done so yet.
func (c *client) createNamespace(namespace object) {
	accounts := fmt.Sprintf("namespaces/%s/serviceaccounts", namespace["metadata"].(object)["name"])
	for _, r := range []response{c.post("namespaces", namespace), c.post(accounts, object{"metadata": object{"name": "default"}})} {
		if r.code != http.StatusCreated && r.code != http.StatusConflict {
			log.Fatalf("failed to set up a namespace: %s", r.body)
		}
	}
}

func (c *client) post(path string, body object) response {
	r := must(c.http.Post(c.server+"/api/v1/"+path, "application/json", bytes.NewReader(must(json.Marshal(body)))))
	defer r.Body.Close()
	warnings, _ := utilnet.ParseWarningHeaders(r.Header["Warning"])
	return response{r.StatusCode, must(io.ReadAll(r.Body)), warnings}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
