// Watches that resume as an informer's do, and the load watch.

package main

import (
	"context"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
)

// kube-apiserver closes a watch that falls behind.
const maxResumes = 1000

type podWatch struct {
	client  *rest.RESTClient
	options metav1.ListOptions
	stream  watch.Interface
	// The resourceVersion of the last event.
	version uint64
	resumes int
}

func prepareWatch(ctx context.Context, client *rest.RESTClient) (step, error) {
	events, err := startWatch(ctx, client, metav1.ListOptions{LabelSelector: *labels, FieldSelector: *fields})
	if err != nil {
		return nil, err
	}
	return func() (figures, error) {
		seen := map[string]bool{}
		for len(seen) < *count {
			_, pod, err := events.next(ctx)
			if err != nil {
				return nil, fmt.Errorf("after %d of %d pods: %w", len(seen), *count, err)
			}
			seen[pod.Name] = true
		}
		return figures{"resumes": float64(events.resumes)}, nil
	}, nil
}

// startWatch lists the pods, and watches from the version of that list.
func startWatch(ctx context.Context, client *rest.RESTClient, options metav1.ListOptions) (*podWatch, error) {
	options.ResourceVersion = "0"
	var list corev1.PodList
	if err := decode(listRequest(client, options).Do(ctx), &list); err != nil {
		return nil, err
	}
	version, err := strconv.ParseUint(list.ResourceVersion, 10, 64)
	if err != nil {
		return nil, err
	}
	options.Watch = true
	options.AllowWatchBookmarks = true
	events := &podWatch{client: client, options: options, version: version}
	return events, events.open(ctx)
}

func (w *podWatch) open(ctx context.Context) (err error) {
	w.options.ResourceVersion = strconv.FormatUint(w.version, 10)
	w.stream, err = listRequest(w.client, w.options).Watch(ctx)
	return err
}

// next returns the next change. It fails if the resourceVersion goes back.
func (w *podWatch) next(ctx context.Context) (watch.EventType, *corev1.Pod, error) {
	for w.resumes <= maxResumes {
		event, isOpen := <-w.stream.ResultChan()
		if ctx.Err() != nil {
			return "", nil, context.Cause(ctx)
		}
		if !isOpen {
			w.resumes++
			if err := w.open(ctx); err != nil {
				return "", nil, err
			}
			continue
		}
		pod, isPod := event.Object.(*corev1.Pod)
		if !isPod {
			return "", nil, apierrors.FromObject(event.Object)
		}
		version, err := strconv.ParseUint(pod.ResourceVersion, 10, 64)
		if err != nil || version < w.version {
			return "", nil, fmt.Errorf("resourceVersion %q follows %d", pod.ResourceVersion, w.version)
		}
		w.version = version
		if event.Type != watch.Bookmark {
			return event.Type, pod, nil
		}
	}
	return "", nil, fmt.Errorf("the server closed the watch %d times", w.resumes)
}
