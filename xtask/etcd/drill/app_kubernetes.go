// The users of a Kubernetes API server: controllers, an informer, and the kubelet's probes.

package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

const (
	configMapsPath  = "/api/v1/namespaces/default/configmaps"
	controllerCount = 3
)

func setUpKubernetes(t *trial) {
	api := startAPIServer(t.cluster)
	objects := configMaps{api}
	writes := new(feed)

	calls := t.newRecord("Kubernetes calls")
	for number := range controllerCount {
		name := fmt.Sprint("controller-", number)
		t.waitFor("the first ConfigMaps", objects.update(name, new(feed)))

		t.writeEvery(300*time.Millisecond, calls, objects.update(name, writes))
		t.every(300*time.Millisecond, calls, api.get(configMapsPath+"/"+name))
	}
	t.writeEvery(2*time.Second, calls, objects.create(writes))
	// A list waits until the watch cache is current, so it notices a silent watch.
	t.every(500*time.Millisecond, calls, api.get(configMapsPath))

	probes := t.newRecord("Kubernetes probes")
	t.every(time.Second, probes, api.get("/livez"))
	t.every(time.Second, probes, api.get("/readyz"))

	watches := t.newRecord("Kubernetes watches")
	follow(t, objects, watches.newSubscriber(writes))
	countCacheRelists(t, api, watches)

	t.finalChecks = append(t.finalChecks, func() {
		t.waitFor("the API server's cache to match the store", objects.compareCache(t.operator))
	})
}

// countCacheRelists covers the API server's own watches, of which it has one for each resource.
func countCacheRelists(t *trial, api apiServer, r *record) {
	const metric = "apiserver_watch_cache_initializations_total"

	initial := api.counter(t.site, metric)
	Expect(initial > 0, "this kube-apiserver lacks the metric %s: use version 1.34", metric)

	t.finalChecks = append(t.finalChecks, func() {
		r.relists.Add(api.counter(t.site, metric) - initial)
	})
}

// An object has the fields that the drill needs of a ConfigMap, a list or an error.
type object struct {
	Metadata struct {
		Revision int64 `json:"resourceVersion,string"`
	}
	Message string
}

func revisionOf(response []byte) int64 {
	var o object
	Check(json.Unmarshal(response, &o))
	return o.Metadata.Revision
}

type configMaps struct{ api apiServer }

func (c configMaps) update(name string, writes *feed) call {
	const template = `{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {time: "%d"}}`
	path := configMapsPath + "/" + name + "?fieldManager=drill"

	return func(ctx context.Context) error {
		// An update that changes nothing would not reach the store.
		manifest := fmt.Sprintf(template, name, time.Now().UnixNano())

		response, err := c.api.request(ctx, http.MethodPatch, path, manifest)
		if err == nil {
			writes.acknowledge(revisionOf(response), time.Now())
		}
		return err
	}
}

func (c configMaps) create(writes *feed) call {
	return func(ctx context.Context) error {
		return c.update(strings.ToLower(rand.Text()), writes)(ctx)
	}
}

// compareCache notices a cache that has kept discarded objects, or has missed new ones.
func (c configMaps) compareCache(store clientv3.KV) call {
	return func(ctx context.Context) error {
		response, err := c.api.request(ctx, http.MethodGet, configMapsPath+"?resourceVersion=0", "")
		if err != nil {
			return err
		}
		var cached struct{ Items []object }
		Check(json.Unmarshal(response, &cached))

		stored, err := store.Get(ctx, "/registry/configmaps/default/", clientv3.WithPrefix())
		if err != nil {
			return err
		}

		// Both lists are sorted by name.
		isSame := func(o object, pair *mvccpb.KeyValue) bool {
			return o.Metadata.Revision == pair.ModRevision
		}
		if !slices.EqualFunc(cached.Items, stored.Kvs, isSame) {
			return fmt.Errorf("%d cached objects differ from %d", len(cached.Items), stored.Count)
		}
		return nil
	}
}

func (c configMaps) list(ctx context.Context) (int64, error) {
	response, err := c.api.request(ctx, http.MethodGet, configMapsPath, "")
	if err != nil {
		return 0, err
	}
	return revisionOf(response), nil
}

func (c configMaps) watch(ctx context.Context, s *subscriber) error {
	path := fmt.Sprint(configMapsPath, "?watch=true&resourceVersion=", s.revision)
	events, err := c.api.stream(ctx, http.MethodGet, path, "")
	if err != nil {
		return err
	}
	defer events.Close()

	for decoder := json.NewDecoder(events); ; {
		var event struct {
			Type   string
			Object object
		}
		if decoder.Decode(&event) != nil {
			// An API server may close a watch at any time, and an informer then resumes it.
			return nil
		}

		if event.Type == "ERROR" {
			return errors.New(event.Object.Message)
		}
		s.receive(event.Object.Metadata.Revision, time.Now())
	}
}
