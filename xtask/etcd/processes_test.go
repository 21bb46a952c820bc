// Tests with etcd's own clients and tools. `cargo xtask etcd` builds the programs and runs them.
//
// This file starts nodes, a real etcd, and other programs.
package etcdclients

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// How long a test waits for something that must happen.
const timeout = time.Minute

var (
	kvServer = os.Getenv("TEST_SERVER")
	kvCli    = os.Getenv("TEST_CLI")
	kvBackup = os.Getenv("TEST_BACKUP")
	// Below the ports of outgoing connections, which could take that of a killed node.
	firstPort = 5000 + os.Getpid()%20*1000
	usedPorts atomic.Int32
)

func tool(name string) string { return filepath.Join(os.Getenv("TEST_TOOLS"), name) }

// must returns the result of a call that has no reason to fail.
func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

func waitFor(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, holds, timeout, 20*time.Millisecond, what)
}

func freeAddress() string {
	for {
		port := firstPort + int(usedPorts.Add(1))
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			listener.Close()
			return listener.Addr().String()
		}
	}
}

// A process runs until its test ends.
type process struct {
	*exec.Cmd
	output string
}

func start(t *testing.T, arguments ...string) *process {
	output := must(os.CreateTemp(t.TempDir(), ""))
	defer output.Close()
	started := &process{exec.Command(arguments[0], arguments[1:]...), output.Name()}
	started.Stdout, started.Stderr = output, output
	// A panic skips the cleanup.
	started.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, started.Start())
	t.Cleanup(started.kill)
	return started
}

func (p *process) kill() {
	p.Process.Kill()
	p.Wait()
}

func (p *process) said() string { return string(must(os.ReadFile(p.output))) }

func (p *process) waitToSay(t *testing.T, text string) {
	t.Helper()
	waitFor(t, text, func() bool { return strings.Contains(p.said(), text) })
}

// run returns the output of a program that must succeed.
func run(t *testing.T, arguments ...string) string {
	t.Helper()
	program := start(t, arguments...)
	err := program.Wait()
	require.NoError(t, err, "%v: %s", arguments, program.said())
	return program.said()
}

// A node is a server of either kind, with a client that knows only this one.
type node struct {
	*clientv3.Client
	process *process
	address string
}

func connect(t *testing.T, addresses ...string) *clientv3.Client {
	client := must(clientv3.New(clientv3.Config{
		Endpoints:          addresses,
		MaxCallSendMsgSize: 8 << 20,
		// gRPC allows no shorter time between two pings.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		PermitWithoutStream:  true,
		Logger:               zap.NewNop(),
	}))
	t.Cleanup(func() { client.Close() })
	return client
}

// spawnNode does not wait for the node, which may need other members to become ready.
func spawnNode(t *testing.T, flags ...string) *node {
	address := freeAddress()
	common := []string{kvServer, "--client-bind", address, "--data-dir", t.TempDir()}
	return &node{process: start(t, append(common, flags...)...), address: address}
}

func (n *node) connectWhenReady(t *testing.T) {
	n.process.waitToSay(t, "ready")
	n.Client = connect(t, n.address)
}

func startNode(t *testing.T, flags ...string) *node {
	started := spawnNode(t, flags...)
	started.connectWhenReady(t)
	return started
}

// startCluster returns nodes with the ids 1, 2 and so on.
func startCluster(t *testing.T, size int, flags ...string) (nodes []*node) {
	var members []string
	for i := range size {
		members = append(members, fmt.Sprintf("%d=%s", i+1, freeAddress()))
	}
	for i := range size {
		own := []string{"--node-id", fmt.Sprint(i + 1), "--cluster", strings.Join(members, ",")}
		nodes = append(nodes, spawnNode(t, append(own, flags...)...))
	}
	for _, started := range nodes {
		started.connectWhenReady(t)
	}
	nodes[0].waitToServe(t)
	return nodes
}

func startEtcd(t *testing.T, folder string, flags ...string) *node {
	address := freeAddress()
	clients, peers := "http://"+address, "http://"+freeAddress()
	common := []string{tool("etcd-3.7"), "--data-dir", folder, "--unsafe-no-fsync",
		"--listen-client-urls", clients, "--advertise-client-urls", clients,
		"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers,
		"--initial-cluster", "default=" + peers}
	server := start(t, append(common, flags...)...)
	etcd := &node{connect(t, address), server, address}
	etcd.waitToServe(t)
	return etcd
}

func (n *node) waitToServe(t *testing.T) {
	waitFor(t, "a leader", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := n.KeepAliveOnce(ctx, 1)
		return err != nil && strings.Contains(err.Error(), "lease not found")
	})
}

func leader(t *testing.T, nodes []*node) *node {
	var id uint64
	waitFor(t, "a leader", func() bool {
		id = must(nodes[0].Status(t.Context(), nodes[0].address)).Leader
		return id != 0
	})
	return nodes[uint32(id)-1]
}

// memberID returns the ID under which etcd's API shows the node with this number.
func memberID(t *testing.T, asked *node, number uint64) uint64 {
	return must(asked.Status(t.Context(), asked.address)).Header.MemberId>>32<<32 | number
}

// killLeaders kills a leader every five seconds, and starts it again. The first node lives.
func killLeaders(t *testing.T, nodes []*node, kills int) {
	const interval = 5 * time.Second
	due := time.Tick(interval)
	for range kills {
		<-due
		victim := leader(t, nodes)
		for attempt := uint64(0); victim == nodes[0]; attempt++ {
			nodes[0].MoveLeader(t.Context(), memberID(t, nodes[0], 2+attempt%2))
			time.Sleep(200 * time.Millisecond)
			victim = leader(t, nodes)
		}
		victim.process.kill()
		time.Sleep(time.Second)
		victim.process = start(t, victim.process.Args...)
	}
}
