// Writers, which update their objects as controllers do: on the condition of the last revision.

package main

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/v3/kubernetes"

	. "etcdclients/harness"
)

const (
	objectsPerWriter = 500
	minValueBytes    = 1000
	maxValueBytes    = 9000
	// An object is deleted at about this version. It lives for minutes, so that no delayed
	// duplicate of its creation can revive it.
	lastVersion = 15
)

var letters = func() []byte {
	text := make([]byte, 4<<20)
	for place := range text {
		text[place] = '0' + byte(rand.IntN(64))
	}
	return text
}()

// valueOf returns the only right value, so that every reader can check it.
func valueOf(key string, version int64) []byte {
	hash := int(crc32.ChecksumIEEE(fmt.Append(nil, key, version)))
	return letters[hash%(len(letters)-maxValueBytes):][:minValueBytes+hash%(maxValueBytes-minValueBytes)]
}

func checkValue(pair *mvccpb.KeyValue) {
	Expect(bytes.Equal(pair.Value, valueOf(string(pair.Key), pair.Version)),
		"%s has a wrong value at revision %d", pair.Key, pair.ModRevision)
}

// An object does not exist while its version is 0.
type object struct {
	key               string
	version, revision int64
}

type writer struct {
	traffic   *traffic
	client    kubernetes.Client
	prefix    string
	objects   [objectsPerWriter]object
	steps     int
	revision  atomic.Int64
	lastError atomic.Value
}

func newWriter(t *traffic, client kubernetes.Client, number int) *writer {
	return &writer{traffic: t, client: client, prefix: fmt.Sprintf("%spods/team-%d/", registry, number)}
}

// step changes the next object. It retries until it knows that the change was applied once.
func (w *writer) step() {
	place := w.steps % objectsPerWriter
	it := &w.objects[place]
	if w.steps++; it.version == 0 {
		it.key = fmt.Sprint(w.prefix, w.steps)
	}
	deletes := it.version == lastVersion+int64(place%5)
	for isRetry := false; ; isRetry = true {
		response, err := request(func(ctx context.Context) (kubernetes.PutResponse, error) {
			if deletes {
				options := kubernetes.DeleteOptions{GetOnFailure: true}
				response, err := w.client.OptimisticDelete(ctx, it.key, it.revision, options)
				return kubernetes.PutResponse(response), err
			}
			options := kubernetes.PutOptions{GetOnFailure: true}
			return w.client.OptimisticPut(ctx, it.key, valueOf(it.key, it.version+1), it.revision, options)
		})
		if err != nil {
			w.lastError.Store(err.Error())
			time.Sleep(100 * time.Millisecond)
			continue
		}
		// Nobody else writes this key, so only an earlier attempt can have changed it.
		found := response.KV
		isDone := deletes && found == nil || !deletes && found.GetVersion() == it.version+1
		Expect(response.Succeeded || isRetry && isDone, "%s was acknowledged with version %d at %d, but has %d at %d",
			it.key, it.version, it.revision, found.GetVersion(), found.GetModRevision())
		switch {
		case deletes:
			*it = object{}
		case response.Succeeded:
			it.version, it.revision = it.version+1, response.Revision
		default:
			it.version, it.revision = found.Version, found.ModRevision
		}
		w.revision.Store(response.Revision)
		w.traffic.acknowledge(response.Revision)
		return
	}
}

func (w *writer) addObjectsTo(all revisions) {
	for _, it := range w.objects {
		if it.version > 0 {
			all[it.key] = it.revision
		}
	}
}
