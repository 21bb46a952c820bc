// The clients of the soak, which check every response.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"

	. "etcdclients/harness"
)

const (
	// Every key has this prefix, so a watcher must see every revision.
	registry = "/registry/"

	writerCount  = 8
	watcherCount = 4

	requestTimeout = 3 * time.Second
	// Longer than any fault, so a holder has no excuse for losing its lease.
	heldTTL  = 90
	eventTTL = 15
)

type traffic struct {
	// Cancelled when the clients must begin no further write.
	writing  context.Context
	clients  sync.WaitGroup
	stop     context.CancelFunc
	root     kubernetes.Client
	writers  []*writer
	watchers []*watcher

	// The highest revision that was acknowledged to a writer.
	revision              atomic.Int64
	writes, lists, leases atomic.Int64
	renewals, denials     atomic.Int64

	lock         sync.Mutex
	lastWrite    time.Time
	longestPause time.Duration
}

func startTraffic(site *site) *traffic {
	t := &traffic{root: connect(site, "root", false), lastWrite: time.Now()}
	t.writing, t.stop = context.WithCancel(running)
	// As two API servers: one with a certificate, and one with a password.
	servers := []kubernetes.Client{connect(site, "apiserver", false), connect(site, "apiserver", true)}
	for number := range writerCount {
		w := newWriter(t, servers[number%2], number)
		t.writers = append(t.writers, w)
		t.every(40*time.Millisecond, w.step)
	}
	for number := range watcherCount {
		w := &watcher{client: connect(site, "apiserver", number%2 == 0)}
		t.watchers = append(t.watchers, w)
		go Guard(abort, w.run)
	}
	for _, client := range servers {
		t.every(5*time.Second, func() { t.list(client) })
		t.every(time.Second, func() { t.report(client) })
		t.every(time.Second, func() { t.trespass(client) })
		t.every(2*time.Second, t.hold(client))
	}
	t.every(time.Minute, t.compactor())
	return t
}

func connect(site *site, user string, hasPassword bool) kubernetes.Client {
	config := clientv3.Config{
		Endpoints:            site.endpoints(),
		TLS:                  &tls.Config{RootCAs: x509.NewCertPool()},
		DialTimeout:          patience,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	}
	config.TLS.RootCAs.AppendCertsFromPEM(Must(os.ReadFile(path(user, "ca.crt"))))
	if hasPassword {
		config.Username, config.Password = user, password
	} else {
		file := path(user, "client.pem")
		config.TLS.Certificates = []tls.Certificate{Must(tls.LoadX509KeyPair(file, file))}
	}
	return kubernetes.Client{Client: Must(clientv3.New(config))}
}

func (t *traffic) every(interval time.Duration, step func()) {
	t.clients.Go(func() {
		Guard(abort, func() {
			for due := time.Tick(interval); t.writing.Err() == nil; {
				step()
				select {
				case <-due:
				case <-t.writing.Done():
				}
			}
		})
	})
}

// request limits the time of a call, and fails the run if a user's rights are rejected.
func request[T any](call func(context.Context) (T, error)) (T, error) {
	Check(context.Cause(running))
	ctx, cancel := context.WithTimeout(running, requestTimeout)
	defer cancel()
	response, err := call(ctx)
	Expect(!errors.Is(err, rpctypes.ErrPermissionDenied), "a permitted request was denied")
	return response, err
}

func (t *traffic) acknowledge(revision int64) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.writes.Add(1)
	t.revision.Store(max(t.revision.Load(), revision))
	t.longestPause, t.lastWrite = max(t.longestPause, time.Since(t.lastWrite)), time.Now()
}

func (t *traffic) takeLongestPause() (pause time.Duration) {
	t.lock.Lock()
	defer t.lock.Unlock()
	pause, t.longestPause = t.longestPause, 0
	return pause
}

func (t *traffic) list(client kubernetes.Client) {
	acknowledged := t.revision.Load()
	if _, revision, err := listAt(client, 0); err == nil {
		Expect(revision >= acknowledged, "a list has revision %d after a write of %d", revision, acknowledged)
		t.lists.Add(1)
	}
}

// report writes a few events with a lease that nobody renews.
func (t *traffic) report(client kubernetes.Client) {
	lease, err := request(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, eventTTL)
	})
	if err != nil {
		return
	}
	t.leases.Add(1)
	for number := range 5 {
		key := fmt.Sprintf("%sevents/%x-%d", registry, lease.ID, number)
		// Kubernetes too drops an event that it cannot write.
		_, _ = request(func(ctx context.Context) (kubernetes.PutResponse, error) {
			return client.OptimisticPut(ctx, key, valueOf(key, 1), 0, kubernetes.PutOptions{LeaseID: lease.ID})
		})
	}
}

// hold returns a step that renews a lease, which must never expire.
func (t *traffic) hold(client kubernetes.Client) func() {
	lease := Must(client.Grant(running, heldTTL)).ID
	return func() {
		_, err := request(func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
			return client.KeepAliveOnce(ctx, lease)
		})
		Expect(!errors.Is(err, rpctypes.ErrLeaseNotFound), "lease %x has expired while it was renewed", lease)
		if err == nil {
			t.renewals.Add(1)
		}
	}
}

// trespass checks that no fault lets a user write outside its prefix.
func (t *traffic) trespass(client kubernetes.Client) {
	ctx, cancel := context.WithTimeout(running, requestTimeout)
	defer cancel()
	_, err := client.Put(ctx, "/forbidden", "")
	Expect(err != nil, "a user has written a key without the permission")
	if errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.denials.Add(1)
	}
}

// compactor returns a step that discards the history before its previous step, as Kubernetes does.
func (t *traffic) compactor() func() {
	var previous int64
	return func() {
		// The next step makes up for a failure.
		_, _ = request(func(ctx context.Context) (*clientv3.CompactResponse, error) {
			return t.root.Compact(ctx, previous)
		})
		previous = t.revision.Load()
	}
}

// waitForProgress waits for a new write by every writer, and for its event at every watcher.
func (t *traffic) waitForProgress(site *site) {
	before := t.revision.Load()
	site.waitFor("all writers and watchers", func() (err error) {
		for number, w := range t.writers {
			if w.revision.Load() <= before {
				err = errors.Join(err, fmt.Errorf("writer %d has got: %v", number, w.lastError.Load()))
			}
		}
		for number, w := range t.watchers {
			if revision := w.revision.Load(); revision <= before {
				err = errors.Join(err, fmt.Errorf("watcher %d is at %d of %d", number, revision, before))
			}
		}
		return err
	})
}

// finish compares the store with what the clients know, and returns its last revision.
func (t *traffic) finish(site *site) (revision int64) {
	t.stop()
	t.clients.Wait()
	acknowledged := revisions{}
	for _, w := range t.writers {
		w.addObjectsTo(acknowledged)
	}
	site.waitFor("exactly the acknowledged objects, after the events have expired", func() (err error) {
		var stored revisions
		if stored, revision, err = listAt(t.root, 0); err == nil && !maps.Equal(stored, acknowledged) {
			err = fmt.Errorf("%d objects differ from the %d acknowledged ones", len(stored), len(acknowledged))
		}
		return err
	})
	var events, relists int64
	for number, w := range t.watchers {
		site.waitFor("the last comparison of a watcher", func() error {
			if compared := w.compared.Load(); compared != revision {
				return fmt.Errorf("watcher %d is at %d of %d", number, compared, revision)
			}
			return nil
		})
		events, relists = events+w.events.Load(), relists+w.relists.Load()
	}
	log.Printf("%d acknowledged writes, %d lists, %d expired leases, %d events, %d watches behind a compaction",
		t.writes.Load(), t.lists.Load(), t.leases.Load(), events, relists)

	// The steps tolerate errors during faults, so a step that always fails would check nothing.
	Expect(t.lists.Load() > 0, "no list has succeeded")
	Expect(t.leases.Load() > 0, "no lease was granted")
	Expect(t.renewals.Load() > 0, "no lease was renewed")
	Expect(t.denials.Load() > 0, "no write was denied for a missing permission")
	return revision
}
