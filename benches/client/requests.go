// The loads create, get and list.

package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
)

// mark stands for the number of a copy, in an object's name and label values.
const mark = "########"

type object interface {
	runtime.Object
	metav1.Object
}

func prepareCreate(ctx context.Context, client *rest.RESTClient) (step, error) {
	template, err := readObject[object]()
	if err != nil {
		return nil, err
	}
	create := func(ctx context.Context, number int) error {
		request := client.Post().Body(numberedCopy(template, number))
		if _, isNode := template.(*corev1.Node); isNode {
			return decode(request.Resource("nodes").Do(ctx), &corev1.Node{})
		}
		return decode(pods(request).Do(ctx), &corev1.Pod{})
	}
	return func() (figures, error) {
		done, err := repeat(ctx, *count, *timeout, create)
		return figures{"count": float64(done)}, err
	}, nil
}

func prepareGet(ctx context.Context, client *rest.RESTClient) (step, error) {
	template, err := readObject[*corev1.Pod]()
	if err != nil {
		return nil, err
	}
	get := func(ctx context.Context, number int) error {
		return decode(pods(client.Get()).Name(numbered(template.Name, number%*count)).Do(ctx), &corev1.Pod{})
	}
	return func() (figures, error) {
		done, err := repeat(ctx, math.MaxInt, time.Duration(*seconds*float64(time.Second)), get)
		return figures{"count": float64(done)}, err
	}, nil
}

// The figure "received" is the time until client-go has the whole body. The rest of the step is its decoding.
func prepareList(ctx context.Context, client *rest.RESTClient) (step, error) {
	return func() (figures, error) {
		start := time.Now()
		response := pods(client.Get()).Do(ctx)
		received := time.Since(start)
		var list corev1.PodList
		if err := decode(response, &list); err != nil {
			return nil, err
		}
		if len(list.Items) != *count {
			return nil, fmt.Errorf("the list has %d pods instead of %d", len(list.Items), *count)
		}
		body, err := response.Raw()
		return figures{"received": received.Seconds(), "bytes": float64(len(body))}, err
	}, nil
}

// repeat calls request concurrently with the numbers below limit, until the duration is over or a call fails.
// It returns the number of calls.
func repeat(ctx context.Context, limit int, duration time.Duration, request func(context.Context, int) error) (int64, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	start := time.Now()
	var next atomic.Int64
	var workers sync.WaitGroup
	for range *concurrency {
		workers.Go(func() {
			for ctx.Err() == nil && time.Since(start) < duration {
				number := int(next.Add(1) - 1)
				if number >= limit {
					return
				}
				if err := request(ctx, number); err != nil {
					fail(err)
				}
			}
		})
	}
	workers.Wait()
	return min(next.Load(), int64(limit)), context.Cause(ctx)
}

// decode rejects a fallback to JSON, which would be reported as a figure for protobuf.
func decode(response rest.Result, into runtime.Object) error {
	var mediaType string
	if err := response.ContentType(&mediaType).Into(into); err != nil {
		return err
	}
	if *protobuf && mediaType != runtime.ContentTypeProtobuf {
		return fmt.Errorf("the response is %q instead of protobuf", mediaType)
	}
	return nil
}

func readObject[T object]() (T, error) {
	var none T
	text, err := os.ReadFile(*objectFile)
	if err != nil {
		return none, fmt.Errorf("-object: %w", err)
	}
	decoded, kind, err := codecs.UniversalDeserializer().Decode(text, nil, nil)
	if err != nil {
		return none, fmt.Errorf("-object: %w", err)
	}
	template, ok := decoded.(T)
	if !ok {
		return none, fmt.Errorf("-object: this load cannot use a %s", kind.Kind)
	}
	return template, nil
}

func numberedCopy[T object](template T, number int) T {
	copied := template.DeepCopyObject().(T)
	copied.SetName(numbered(template.GetName(), number))
	for key, value := range template.GetLabels() {
		copied.GetLabels()[key] = numbered(value, number)
	}
	return copied
}

func numbered(text string, number int) string {
	return strings.ReplaceAll(text, mark, fmt.Sprintf("%08d", number))
}

func listRequest(client *rest.RESTClient, options metav1.ListOptions) *rest.Request {
	return pods(client.Get()).VersionedParams(&options, runtime.NewParameterCodec(scheme))
}

func pods(request *rest.Request) *rest.Request {
	return request.Namespace(metav1.NamespaceDefault).Resource("pods")
}
