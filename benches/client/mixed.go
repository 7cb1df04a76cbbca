// The load mixed. Pod n has the Node and the label with the number n modulo WATCHES.
// Those Nodes must exist, with the names node-00000000 and so on.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
)

// The writes of a pod, in order.
const (
	created = iota
	patched
	deleted
	writesPerPod
)

const (
	// Of 1,000 watches, 5 get all pods like controllers, 95 select a label like operators, and 900 a Node like kubelets.
	unfilteredEvery = 200
	labelEvery      = 10
	statusPatch     = `{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}`
	// An event counts as lost this long after the last write.
	eventTimeout = time.Minute
)

type mixedLoad struct {
	client   *rest.RESTClient
	template *corev1.Pod
	start    time.Time
	// For each pod and write, the nanoseconds from the start until the request was sent.
	sent [][writesPerPod]atomic.Int64
}

// An observer is one watch, with the pods whose deletion it has yet to receive.
type observer struct {
	events  *podWatch
	pending map[string]*progress
	delays  []time.Duration
}

type progress struct {
	number, nextWrite int
	version           string
}

func prepareMixed(ctx context.Context, client *rest.RESTClient) (step, error) {
	template, err := readObject[*corev1.Pod]()
	if err != nil {
		return nil, err
	}
	load := &mixedLoad{client, template, time.Now(), make([][writesPerPod]atomic.Int64, *count)}
	ctx, fail := context.WithCancelCause(ctx)
	observers := make([]*observer, *watches)
	// The watches outlive the context of repeat.
	_, err = repeat(ctx, *watches, *timeout, func(_ context.Context, index int) (err error) {
		observers[index], err = load.newObserver(ctx, index)
		return err
	})
	return func() (figures, error) {
		var running sync.WaitGroup
		failures := make([]error, len(observers))
		for index, one := range observers {
			running.Go(func() {
				if err := load.observe(ctx, one); err != nil {
					failures[index] = fmt.Errorf("watch %d lacks events of %d pods: %w", index, len(one.pending), err)
					fail(failures[index])
				}
			})
		}
		if _, err := repeat(ctx, *count, *timeout, load.writePod); err != nil {
			return nil, err
		}
		defer time.AfterFunc(eventTimeout, func() { fail(errors.New("timed out after the last write")) }).Stop()
		running.Wait()
		if err := cmp.Or(failures...); err != nil {
			return nil, err
		}
		return summarize(observers), nil
	}, err
}

func (l *mixedLoad) newObserver(ctx context.Context, index int) (*observer, error) {
	var options metav1.ListOptions
	first, stride := index, *watches
	switch {
	case index%unfilteredEvery == 0:
		first, stride = 0, 1
	case index%labelEvery == 0:
		options.LabelSelector = numbered("shard="+mark, index)
	default:
		options.FieldSelector = numbered("spec.nodeName=node-"+mark, index)
	}
	pending := map[string]*progress{}
	for number := first; number < *count; number += stride {
		pending[numbered(l.template.Name, number)] = &progress{number: number}
	}
	client, err := newClient()
	if err != nil {
		return nil, err
	}
	events, err := startWatch(ctx, client, options)
	return &observer{events: events, pending: pending}, err
}

func (l *mixedLoad) writePod(ctx context.Context, number int) error {
	pod := numberedCopy(l.template, number)
	metav1.SetMetaDataLabel(&pod.ObjectMeta, "shard", numbered(mark, number%*watches))
	pod.Spec.NodeName = numbered("node-"+mark, number%*watches)
	requests := [writesPerPod]*rest.Request{
		created: l.client.Post().Body(pod),
		patched: l.client.Patch(types.StrategicMergePatchType).Name(pod.Name).SubResource("status").Body([]byte(statusPatch)),
		deleted: l.client.Delete().Name(pod.Name).Body(metav1.NewDeleteOptions(0)),
	}
	for write, request := range requests {
		l.sent[number][write].Store(int64(time.Since(l.start)))
		if err := decode(pods(request).Do(ctx), &corev1.Pod{}); err != nil {
			return err
		}
	}
	return nil
}

// observe returns when the watch has delivered each write of its pods, once and in order, and no other pod.
func (l *mixedLoad) observe(ctx context.Context, o *observer) error {
	for len(o.pending) > 0 {
		kind, pod, err := o.events.next(ctx)
		if err != nil {
			return err
		}
		state := o.pending[pod.Name]
		if state == nil || state.version == pod.ResourceVersion {
			return fmt.Errorf("unselected or repeated event %s of pod %q", kind, pod.Name)
		}
		state.version = pod.ResourceVersion
		switch {
		case state.nextWrite == created && kind == watch.Added:
		case state.nextWrite == patched && kind == watch.Modified && pod.Status.Phase == corev1.PodRunning:
		case state.nextWrite != created && kind == watch.Modified:
			// Controllers write too, and a deletion may first store the deletionTimestamp.
			continue
		case state.nextWrite == deleted && kind == watch.Deleted:
			delete(o.pending, pod.Name)
		default:
			return fmt.Errorf("unexpected event %s of pod %q after %d writes", kind, pod.Name, state.nextWrite)
		}
		o.delays = append(o.delays, time.Since(l.start)-time.Duration(l.sent[state.number][state.nextWrite].Load()))
		state.nextWrite++
	}
	return nil
}

func summarize(observers []*observer) figures {
	var delays []time.Duration
	resumes := 0
	for _, one := range observers {
		delays = append(delays, one.delays...)
		resumes += one.events.resumes
	}
	slices.Sort(delays)
	return figures{
		"count":     float64(*count * writesPerPod),
		"events":    float64(len(delays)),
		"delay_p99": delays[len(delays)*99/100].Seconds(),
		"resumes":   float64(resumes),
	}
}
