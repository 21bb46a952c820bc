// What client libraries build on the API.
package etcdclients

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"google.golang.org/grpc/codes"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
)

func TestTheRustClientCallsEveryService(t *testing.T) {
	node := startCluster(t, 1)[0]
	run(t, tool("debug/rust-client"), node.address)

	fillPrefix(t, node)
	run(t, tool("debug/rust-client"), node.address, "quota")
}

// fillPrefix makes a quota reject every new key under "full/".
func fillPrefix(t *testing.T, node *node) {
	run(t, kvCli, "--endpoints", node.address, "quota", "set", "full/", "--keys", "1", "--yes")
	must(node.Put(t.Context(), "full/only", ""))
	waitFor(t, "the prefix to close", func() bool {
		quotas := run(t, kvCli, "--endpoints", node.address, "quota", "list")
		return strings.Contains(quotas, "\tfull\t")
	})
}

func TestGoReturnsTheRejectionOfAQuota(t *testing.T) {
	node := startCluster(t, 1)[0]
	fillPrefix(t, node)

	_, err := node.Put(t.Context(), "full/new", "")
	require.ErrorContains(t, err, "has reached its quota")
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	must(node.Put(t.Context(), "full/only", "updated"))
}

func TestTheMutexOfGoAndOurLocksExcludeEachOther(t *testing.T) {
	ctx, node := t.Context(), startCluster(t, 1)[0]
	mutex := concurrency.NewMutex(must(concurrency.NewSession(node.Client)), "name")
	require.NoError(t, mutex.Lock(ctx))
	waitForQueue := func(length int64) {
		waitFor(t, "the queue", func() bool {
			return must(node.Get(ctx, "name/", clientv3.WithPrefix())).Count == length
		})
		// Time to take the lock wrongly.
		time.Sleep(300 * time.Millisecond)
	}
	lease, locked := must(node.Grant(ctx, 600)).ID, make(chan string, 1)
	go func() { locked <- node.call("v3lockpb.Lock.Lock", fmt.Sprint(`name:"name" lease:`, lease)) }()
	waitForQueue(2)
	require.Empty(t, locked)
	require.NoError(t, mutex.Unlock(ctx))
	require.Contains(t, <-locked, fmt.Sprintf("name/%x", lease))
	require.ErrorIs(t, mutex.TryLock(ctx), concurrency.ErrLocked)
	must(node.Revoke(ctx, lease))

	require.NoError(t, mutex.TryLock(ctx))
	native := start(t, kvCli, "--endpoints", node.address, "lock", "name", "--",
		"sh", "-c", "echo inside; while kill -0 $PPID; do sleep 1; done")
	waitForQueue(2)
	require.NotContains(t, native.said(), "inside")
	require.NoError(t, mutex.Unlock(ctx))
	native.waitToSay(t, "inside")
	require.ErrorIs(t, mutex.TryLock(ctx), concurrency.ErrLocked)
}

func TestRecipesOfGoWorkAcrossNodes(t *testing.T) {
	ctx, nodes := t.Context(), startCluster(t, 3)
	var clients sync.WaitGroup
	for _, node := range nodes {
		clients.Go(func() {
			election := concurrency.NewElection(must(concurrency.NewSession(node.Client)), "chief")
			for range 20 {
				must(concurrency.NewSTM(node.Client, func(memory concurrency.STM) error {
					count, _ := strconv.Atoi(memory.Get("count"))
					memory.Put("count", fmt.Sprint(count+1))
					return nil
				}))
				must(0, election.Campaign(ctx, ""))
				must(0, election.Proclaim(ctx, node.address))
				if seen := <-election.Observe(ctx); string(seen.Kvs[0].Value) != node.address {
					t.Error("two lead at once:", seen.Kvs, node.address)
				}
				must(0, election.Resign(ctx))
			}
		})
	}
	clients.Wait()
	cache := func(node *node) clientv3.KV {
		cache, stop, err := leasing.NewKV(node.Client, "owners/")
		t.Cleanup(must(stop, err))
		return cache
	}
	reader, writer := cache(nodes[0]), cache(nodes[1])
	require.Equal(t, "60", string(must(reader.Get(ctx, "count")).Kvs[0].Value))
	must(writer.Put(ctx, "count", "0"))
	require.Equal(t, "0", string(must(reader.Get(ctx, "count")).Kvs[0].Value))
	require.NoError(t, nodes[2].Sync(ctx))
	require.ElementsMatch(t, nodes[2].Endpoints(), []string{
		"http://" + nodes[0].address, "http://" + nodes[1].address, "http://" + nodes[2].address})
}

func TestAClientThatRequiresALeaderLearnsThatThereIsNone(t *testing.T) {
	nodes := startCluster(t, 2)
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(t.Context()), timeout)
	defer cancel()
	watch := nodes[0].Watch(ctx, "key")
	nodes[1].process.kill()
	ended := <-watch
	require.ErrorIs(t, ended.Err(), rpctypes.ErrNoLeader)
	_, err := nodes[0].Put(ctx, "key", "")
	require.ErrorIs(t, err, rpctypes.ErrNoLeader)
	must(nodes[0].Get(t.Context(), "key", clientv3.WithSerializable()))
}

func TestReflectionDescribesEveryService(t *testing.T) {
	client := reflection.NewServerReflectionClient(startCluster(t, 1)[0].ActiveConnection())
	stream := must(client.ServerReflectionInfo(t.Context()))
	stream.Send(&reflection.ServerReflectionRequest{
		MessageRequest: &reflection.ServerReflectionRequest_ListServices{}})
	services := must(stream.Recv()).GetListServicesResponse().Service
	require.GreaterOrEqual(t, len(services), 9)
	for _, service := range services {
		stream.Send(&reflection.ServerReflectionRequest{
			MessageRequest: &reflection.ServerReflectionRequest_FileContainingSymbol{
				FileContainingSymbol: service.Name}})
		var files descriptorpb.FileDescriptorSet
		for _, encoded := range must(stream.Recv()).GetFileDescriptorResponse().FileDescriptorProto {
			file := new(descriptorpb.FileDescriptorProto)
			require.NoError(t, proto.Unmarshal(encoded, file))
			files.File = append(files.File, file)
		}
		_, err := protodesc.NewFiles(&files)
		require.NoError(t, err, service.Name)
	}
}
