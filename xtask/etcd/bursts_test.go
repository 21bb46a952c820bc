// Concurrent requests, which a node handles in batches. A client must not notice the batches.
package etcdclients

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd buffers 128 responses for a stream, so a burst of this size never makes a watch lag.
const burstWrites = 100

// writeBurst writes the keys "a" and "b" in each of many concurrent transactions.
func (n *node) writeBurst(ctx context.Context, t *testing.T) {
	var writers sync.WaitGroup
	for range burstWrites {
		writers.Go(func() {
			_, err := n.Txn(ctx).Then(clientv3.OpPut("a", ""), clientv3.OpPut("b", "")).Commit()
			assert.NoError(t, err)
		})
	}
	writers.Wait()
}

// watchBurst describes each response that a gRPC watch and a JSON watch get for a burst.
func (n *node) watchBurst(t *testing.T) (responses []string) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	watch := n.Watch(ctx, "a", clientv3.WithRange("c"), clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)

	create := strings.NewReader(`{"create_request":{"key":"YQ==","range_end":"Yw=="}}`)
	client := http.Client{Timeout: timeout}
	body := must(client.Post("http://"+n.address+"/v3/watch", "", create)).Body
	defer body.Close()
	lines := json.NewDecoder(body)
	require.NoError(t, lines.Decode(new(any)))

	n.writeBurst(ctx, t)

	for events := 0; events < 2*burstWrites; {
		response := <-watch
		require.NotEmpty(t, response.Events)
		events += len(response.Events)
		responses = append(responses, fmt.Sprintln("gRPC", response.Header.Revision, len(response.Events)))
	}

	for events := 0; events < 2*burstWrites; {
		var line struct {
			Result struct {
				Header struct{ Revision string }
				Events []any
			}
		}
		require.NoError(t, lines.Decode(&line))
		events += len(line.Result.Events)
		responses = append(responses, fmt.Sprintln("JSON", line.Result.Header.Revision, len(line.Result.Events)))
	}
	return responses
}

func TestABurstHasTheWatchResponsesOfEtcd(t *testing.T) {
	both := startPair(t)
	require.Equal(t, both.etcd.watchBurst(t), both.ours.watchBurst(t))
}

func TestABurstWaitsAtTheStreamLimitWhichIgnoresWatches(t *testing.T) {
	const limit = "--max-concurrent-streams=3"
	address := freeAddress()
	process := start(t, kvServer, "etcd", limit, "--data-dir", t.TempDir(),
		"--listen-client-urls", "http://"+address, "--listen-peer-urls", "http://"+freeAddress())
	process.waitToSay(t, "ready to serve client requests")
	ours := &node{connect(t, address), process, address}

	for name, server := range map[string]*node{"etcd": startEtcd(t, t.TempDir(), limit), "ours": ours} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			// These watches share one stream.
			for range 10 {
				created := <-server.Watch(ctx, "idle", clientv3.WithCreatedNotify())
				assert.NoError(t, created.Err())
			}
			server.writeBurst(ctx, t)
		})
	}
}
