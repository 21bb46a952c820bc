// Lock holders, with the sessions and mutexes of etcd's client.

package main

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	holderCount = 6
	// The default of `etcdctl lock`.
	lockTTLSeconds = 10
)

type holder struct {
	client *clientv3.Client
	record *record
	name   string

	session *concurrency.Session
	// Nil while the lock is not held.
	mutex *concurrency.Mutex
}

func setUpLockHolders(t *trial) {
	record := t.newRecord("lock holders")

	for number := range holderCount {
		h := &holder{client: t.connect(), record: record, name: fmt.Sprint("/locks/", number)}
		t.waitFor("the lock "+h.name, h.acquire)
		t.writeEvery(500*time.Millisecond, record, h.work)
	}
}

func (h *holder) acquire(ctx context.Context) error {
	// NewSession would grant the lease without a timeout.
	lease, err := h.client.Grant(ctx, lockTTLSeconds)
	if err != nil {
		return err
	}
	session, err := concurrency.NewSession(h.client, concurrency.WithLease(lease.ID))
	if err != nil {
		return err
	}

	// Lock would clean up without a timeout.
	mutex := concurrency.NewMutex(session, h.name)
	if err := mutex.TryLock(ctx); err != nil {
		session.Orphan()
		return err
	}

	h.session = session
	h.mutex = mutex
	return nil
}

// work makes a write that the lock protects. The lock is lost if either side thinks so.
func (h *holder) work(ctx context.Context) error {
	if h.mutex == nil {
		return h.acquire(ctx)
	}

	write := clientv3.OpPut("/protected"+h.name, "written")
	response, err := h.client.Txn(ctx).If(h.mutex.IsOwner()).Then(write).Commit()

	switch {
	case err == nil && !response.Succeeded:
		h.lose("the store has deleted its key")
	case h.hasSessionExpired():
		h.lose("its session has expired")
	}
	return err
}

func (h *holder) hasSessionExpired() bool {
	select {
	case <-h.session.Done():
		// Closing the client closes the session too.
		return h.client.Ctx().Err() == nil
	default:
		return false
	}
}

func (h *holder) lose(reason string) {
	log.Printf("the lock %s is lost: %s", h.name, reason)
	h.record.lostLocks.Add(1)

	h.session.Orphan()
	h.mutex = nil
}
