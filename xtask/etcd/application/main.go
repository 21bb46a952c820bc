// Command application is a client that runs in a pod of `cargo xtask deploy kubelet`.
//
// It holds a lock, writes numbered keys under that lock, and watches them, all with the default
// settings of etcd's client. GET /check on port 8080 fails if a write, an event or the lock was
// ever lost. Otherwise, it reports what has happened since the last check.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	lockTTLSeconds = 15
	writePause     = 100 * time.Millisecond
	writeTimeout   = 2 * time.Second
	checkTimeout   = time.Minute
)

var (
	endpoints = flag.String("endpoints", "", "the URLs of the store, separated by commas")
	tlsDir    = flag.String("tls", "", "a directory with ca.crt, tls.crt and tls.key")
)

type application struct {
	client *clientv3.Client
	prefix string
	// The number of acknowledged writes, and of those whose event has arrived.
	written, seen atomic.Int64

	mutex sync.Mutex
	loss  error
	// Since the last check.
	failedCalls  int
	longestPause time.Duration
}

func main() {
	flag.Parse()
	ctx := context.Background()
	a := &application{client: connect(), prefix: "/" + must(os.Hostname()) + "/writes/"}

	session := must(concurrency.NewSession(a.client, concurrency.WithTTL(lockTTLSeconds)))
	lock := concurrency.NewMutex(session, "/locks"+a.prefix)
	if err := lock.Lock(ctx); err != nil {
		log.Fatal(err)
	}

	go func() {
		<-session.Done()
		a.lose(errors.New("the client has given up its lock"))
	}()
	go a.watch(ctx, lock.Header().Revision+1)
	go a.write(ctx, lock)

	http.HandleFunc("GET /check", func(response http.ResponseWriter, request *http.Request) {
		if err := a.check(request.Context()); err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(response, a.takeReport())
	})
	log.Fatal(http.ListenAndServe(":8080", nil))
}

func connect() *clientv3.Client {
	config := clientv3.Config{Endpoints: strings.Split(*endpoints, ",")}
	if password := os.Getenv("ROOT_PASSWORD"); password != "" {
		config.Username = "root"
		config.Password = password
	}

	if *tlsDir != "" {
		files := transport.TLSInfo{
			TrustedCAFile: filepath.Join(*tlsDir, "ca.crt"),
			CertFile:      filepath.Join(*tlsDir, "tls.crt"),
			KeyFile:       filepath.Join(*tlsDir, "tls.key"),
		}
		config.TLS = must(files.ClientConfig())
	}
	return must(clientv3.New(config))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (a *application) key(number int64) string { return fmt.Sprintf("%s%010d", a.prefix, number) }

// Repeats each write until it is acknowledged.
func (a *application) write(ctx context.Context, lock *concurrency.Mutex) {
	acknowledgedAt := time.Now()
	for ; ; time.Sleep(writePause) {
		number := a.written.Load()
		put := clientv3.OpPut(a.key(number), strconv.FormatInt(number, 10))

		call, cancel := context.WithTimeout(ctx, writeTimeout)
		response, err := a.client.Txn(call).If(lock.IsOwner()).Then(put).Commit()
		cancel()
		if err == nil && !response.Succeeded {
			a.lose(errors.New("the store has released the lock"))
			return
		}

		a.mutex.Lock()
		if err == nil {
			a.longestPause = max(a.longestPause, time.Since(acknowledgedAt))
			acknowledgedAt = time.Now()
			a.written.Add(1)
		} else {
			a.failedCalls++
		}
		a.mutex.Unlock()
	}
}

func (a *application) watch(ctx context.Context, start int64) {
	reason := errors.New("the watch has ended")
	for response := range a.client.Watch(ctx, a.prefix, clientv3.WithPrefix(), clientv3.WithRev(start)) {
		reason = errors.Join(reason, response.Err())

		// A write whose outcome was unknown can have a second event.
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				a.lose(fmt.Errorf("%s was deleted", event.Kv.Key))
				continue
			}

			number := must(strconv.ParseInt(string(event.Kv.Value), 10, 64))
			if expected := a.seen.Load(); number > expected {
				a.lose(fmt.Errorf("the event of write %d is missing", expected))
			} else if number == expected {
				a.seen.Add(1)
			}
		}
	}
	a.lose(reason)
}

func (a *application) lose(loss error) {
	log.Print(loss)

	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.loss = errors.Join(a.loss, loss)
}

func (a *application) losses() error {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.loss
}

// Waits for a write that begins after this call, and for its event. Then counts the keys.
func (a *application) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	count := a.written.Load() + 2
	for a.written.Load() < count || a.seen.Load() < count {
		if err := errors.Join(a.losses(), ctx.Err()); err != nil {
			return fmt.Errorf("%d writes, %d events: %w", a.written.Load(), a.seen.Load(), err)
		}
		time.Sleep(writePause)
	}

	stored, err := a.client.Get(ctx, a.key(0), clientv3.WithRange(a.key(count)), clientv3.WithCountOnly())
	if err == nil && stored.Count != count {
		return fmt.Errorf("the store has %d of %d acknowledged writes", stored.Count, count)
	}
	return errors.Join(a.losses(), err)
}

func (a *application) takeReport() string {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	report := fmt.Sprintf("longest pause %.1f s, %d failed calls", a.longestPause.Seconds(), a.failedCalls)
	a.longestPause = 0
	a.failedCalls = 0
	return report
}
