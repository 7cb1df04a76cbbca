// The load client of benches/kubernetes.py and benches/training.py.
//
// It makes the calls of client-go's generated clientset: typed objects over HTTP/2, with every response decoded. It uses
// the REST client directly, because the clientset would compile all API groups.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const usage = `usage: client [FLAGS] LOAD
  create  creates COUNT copies of OBJECT
  get     gets those copies in turn, for SECONDS
  list    lists the pods, which must be COUNT
  watch   watches until COUNT different pods have matched the selectors
  mixed   creates COUNT copies of OBJECT, patches their status and deletes them, beside WATCHES verified watches
The result is one line of JSON, with times in seconds. Any failed request is an error.
`

var (
	kubeconfig  = flag.String("kubeconfig", "", "kubeconfig `file`")
	server      = flag.String("server", "", "`URL` that replaces the kubeconfig's")
	objectFile  = flag.String("object", "", "JSON `file` with a Pod or Node; "+mark+" stands for the number of the copy")
	protobuf    = flag.Bool("protobuf", false, "use protobuf instead of JSON")
	compress    = flag.Bool("compress", false, "accept gzip, which Kubernetes' own controllers do not")
	count       = flag.Int("count", 9000, "objects")
	concurrency = flag.Int("concurrency", 32, "concurrent requests")
	seconds     = flag.Float64("seconds", 3, "get: duration")
	watches     = flag.Int("watches", 1000, "mixed: watches")
	labels      = flag.String("labels", "", "watch: label selector")
	fields      = flag.String("fields", "", "watch: field selector")
	timeout     = flag.Duration("timeout", 10*time.Minute, "limit of the whole run")
	wait        = flag.Bool("wait", false, "when prepared, print an empty line and wait for a line on standard input")
)

var (
	scheme = runtime.NewScheme()
	codecs = serializer.NewCodecFactory(scheme)
)

// figures are the fields of the result.
type figures map[string]float64

// A load prepares its requests, and returns the step that is timed.
type load func(context.Context, *rest.RESTClient) (step, error)
type step func() (figures, error)

var loads = map[string]load{
	"create": prepareCreate,
	"get":    prepareGet,
	"list":   prepareList,
	"watch":  prepareWatch,
	"mixed":  prepareMixed,
}

func main() {
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	prepare := loads[flag.Arg(0)]
	if prepare == nil || flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}
	if err := run(prepare); err != nil {
		fmt.Fprintf(os.Stderr, "%s failed: %v\n", flag.Arg(0), err)
		os.Exit(1)
	}
}

func run(prepare load) error {
	if *kubeconfig == "" {
		return errors.New("-kubeconfig is required")
	}
	if min(*count, *concurrency, *watches) < 1 {
		return errors.New("-count, -concurrency and -watches must be at least 1")
	}
	// The client shares the cores with the server. Without a controller's caches its heap is so small that the default
	// would collect garbage many times a second.
	debug.SetGCPercent(800)
	if err := corev1.AddToScheme(scheme); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	client, err := newClient()
	if err != nil {
		return err
	}
	// The TLS handshake is not timed.
	if err := client.Get().AbsPath("/version").SetHeader("Accept", runtime.ContentTypeJSON).Do(ctx).Error(); err != nil {
		return err
	}
	timed, err := prepare(ctx, client)
	if err != nil {
		return err
	}
	if *wait {
		fmt.Println()
		if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
			return err
		}
	}
	return measure(timed)
}

func measure(timed step) error {
	cpu := readClock(unix.CLOCK_PROCESS_CPUTIME_ID)
	start := readClock(unix.CLOCK_MONOTONIC)
	result, err := timed()
	if err != nil {
		return err
	}
	result["start"] = start
	result["seconds"] = readClock(unix.CLOCK_MONOTONIC) - start
	result["cpu"] = readClock(unix.CLOCK_PROCESS_CPUTIME_ID) - cpu
	return json.NewEncoder(os.Stdout).Encode(result)
}

// newClient returns a client of core/v1 with a connection of its own, and without a rate limit.
func newClient() (*rest.RESTClient, error) {
	config, err := clientcmd.BuildConfigFromFlags(*server, *kubeconfig)
	if err != nil {
		return nil, err
	}
	config.APIPath = "/api"
	config.GroupVersion = &corev1.SchemeGroupVersion
	config.NegotiatedSerializer = codecs.WithoutConversion()
	config.UserAgent = rest.DefaultKubernetesUserAgent()
	config.QPS = -1
	config.DisableCompression = !*compress
	// client-go shares a transport between clients unless they have their own dialers.
	config.Dial = (&net.Dialer{}).DialContext
	if *protobuf {
		config.ContentType = runtime.ContentTypeProtobuf
		config.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	}
	return rest.RESTClientFor(config)
}

func readClock(id int32) float64 {
	var now unix.Timespec
	if err := unix.ClockGettime(id, &now); err != nil {
		panic(err)
	}
	return float64(now.Nano()) / 1e9
}
