// Machines with TLS that run etcd or Quorate with the same flags, and an operator's steps on them.
package etcdclients

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var quorate = []string{kvServer, "etcd"}

type site struct {
	*testing.T
	folder string
	// The command that starts a server.
	program []string
	// Whether Quorate replaces that program as soon as a cluster stands.
	takesOver bool
	// The release of etcdutl.
	version string
	// The flags of every server, each as --NAME=VALUE.
	common        []string
	usesVariables bool
	peerURLCount  int
	writes        int
}

type machine struct {
	name, dir, peers, clients, metrics string
	// The flags of its last start that are not common.
	flags   []string
	process *process
	client  *clientv3.Client
}

// newSite returns a site that runs this release of etcd.
func newSite(t *testing.T, version string) *site {
	s := &site{T: t, folder: t.TempDir(), program: []string{tool("etcd-" + version)},
		version: version, peerURLCount: 1}
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	write := func(name, kind string, der []byte) {
		text := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
		require.NoError(t, os.WriteFile(s.file(name), text, 0o600))
	}
	write("key", "EC PRIVATE KEY", must(x509.MarshalECPrivateKey(key)))
	var authority *x509.Certificate
	for i, name := range []string{"ca", "member", "root", "tenant"} {
		it := &x509.Certificate{SerialNumber: big.NewInt(int64(i + 1)), NotBefore: time.Now(),
			NotAfter: time.Now().Add(time.Hour), IsCA: i == 0, BasicConstraintsValid: true,
			IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
		it.Subject.CommonName = name
		if it.IsCA {
			authority = it
		}
		der := must(x509.CreateCertificate(rand.Reader, it, authority, &key.PublicKey, key))
		write(name, "CERTIFICATE", der)
	}
	for _, side := range []string{"--", "--peer-"} {
		s.common = append(s.common, side+"cert-file="+s.file("member"), side+"key-file="+s.file("key"),
			side+"trusted-ca-file="+s.file("ca"), side+"client-cert-auth=true")
	}
	return s
}

func (s *site) file(name string) string { return filepath.Join(s.folder, name) }

func (s *site) runsQuorate() bool { return s.program[0] == kvServer }

// connect returns a client with the certificate of this name. A user's password is its name.
func (s *site) connect(certificate, user string, endpoints ...string) *clientv3.Client {
	files := transport.TLSInfo{
		CertFile: s.file(certificate), KeyFile: s.file("key"), TrustedCAFile: s.file("ca"),
	}
	config := clientv3.Config{Endpoints: endpoints, Username: user, Password: user,
		TLS: must(files.ClientConfig()), Logger: zap.NewNop(), MaxCallSendMsgSize: 16 << 20}
	client := must(clientv3.New(config))
	s.Cleanup(func() { client.Close() })
	return client
}

func (s *site) machines(names ...string) (all []*machine) {
	for _, name := range names {
		var peers []string
		for range s.peerURLCount {
			peers = append(peers, "https://"+freeAddress())
		}
		m := &machine{name: name, dir: s.file(name), peers: strings.Join(peers, ","),
			clients: "https://" + freeAddress(), metrics: "http://" + freeAddress()}
		m.client = s.connect("root", "", m.clients)
		all = append(all, m)
	}
	return all
}

// initialCluster returns the flag that lists these machines.
func initialCluster(machines ...*machine) string {
	var list []string
	for _, m := range machines {
		list = append(list, m.name+"="+strings.ReplaceAll(m.peers, ",", ","+m.name+"="))
	}
	return "--initial-cluster=" + strings.Join(list, ",")
}

// start starts the server of each machine, with the flags that it had before.
func (s *site) start(machines ...*machine) {
	for _, m := range machines {
		flags := slices.Concat(s.common, m.flags, []string{"--name=" + m.name, "--data-dir=" + m.dir,
			"--initial-advertise-peer-urls=" + m.peers, "--listen-peer-urls=" + m.peers,
			"--advertise-client-urls=" + m.clients, "--listen-client-urls=" + m.clients,
			"--listen-metrics-urls=" + m.metrics})
		command := slices.Concat(s.program, flags)
		if s.usesVariables {
			for i, flag := range flags {
				name, value, _ := strings.Cut(flag[2:], "=")
				flags[i] = "ETCD_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_")) + "=" + value
			}
			command = slices.Concat([]string{"env"}, flags, s.program)
		}
		started := start(s.T, command...)
		m.process = started
		// The client would otherwise wait longer after each attempt that failed.
		m.client.ActiveConnection().ResetConnectBackoff()
		s.Cleanup(func() {
			if said := started.said(); s.Failed() {
				s.Logf("%s ended with:\n%s", m.name, said[max(0, len(said)-1500):])
			}
		})
	}
}

func (s *site) stop(machines ...*machine) {
	for _, m := range machines {
		m.process.Process.Signal(syscall.SIGTERM)
		m.process.Wait()
	}
}

// lose kills the server of each machine, and empties its data directory.
func (s *site) lose(machines ...*machine) {
	for _, m := range machines {
		m.process.kill()
		run(s.T, "find", m.dir, "-mindepth", "1", "-delete")
	}
}

// found starts a new cluster.
func (s *site) found(names ...string) []*machine { return s.build(names, nil) }

// grow founds a cluster of one, and lets the others join it as learners.
func (s *site) grow(names ...string) []*machine { return s.build(names[:1], names[1:]) }

func (s *site) build(founders, learners []string) []*machine {
	machines := s.machines(founders...)
	for _, m := range machines {
		m.flags = []string{initialCluster(machines...), "--initial-cluster-state=new"}
	}
	s.start(machines...)
	s.expect("", machines...)
	for _, m := range s.machines(learners...) {
		s.join(m, true, machines...)
		machines = append(machines, m)
	}
	if s.takesOver {
		s.stop(machines...)
		s.takeOver(machines...)
	}
	return machines
}

// join adds a machine to the cluster of the others, as a voter or as a learner that is promoted.
func (s *site) join(m *machine, asLearner bool, others ...*machine) {
	// An attempt that times out may take effect, and then every repetition is rejected.
	s.retry(others[0], "member", "add", m.name, "--peer-urls", m.peers, fmt.Sprint("--learner=", asLearner),
		"--command-timeout=45s")
	m.flags = []string{
		initialCluster(append(slices.Clone(others), m)...), "--initial-cluster-state=existing",
	}
	s.start(m)
	if asLearner {
		s.retry(others[0], "member", "promote", s.id(m, others[0]))
	}
	s.data(m)
}

// id finds a member by its peer URLs, in the list that another one has.
func (s *site) id(m, asked *machine) string {
	for line := range strings.Lines(s.retry(asked, "member", "list")) {
		if fields := strings.Split(line, ", "); len(fields) > 3 && fields[3] == m.peers {
			return fields[0]
		}
	}
	s.Fatal(m.name, "is not a member")
	return ""
}

func (s *site) remove(m, asked *machine) { s.retry(asked, "member", "remove", s.id(m, asked)) }

func (s *site) etcdctl(asked *machine, arguments ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	flags := []string{"--endpoints", asked.clients,
		"--cacert", s.file("ca"), "--cert", s.file("root"), "--key", s.file("key")}
	program := tool("etcdctl-3.7")
	if s.version == "3.5" {
		program = tool("etcdctl-3.5")
	}
	said, err := exec.CommandContext(ctx, program, append(flags, arguments...)...).CombinedOutput()
	return string(said), err
}

// retry runs etcdctl until it succeeds. etcd rejects member changes for a while after each one.
func (s *site) retry(asked *machine, arguments ...string) (said string) {
	s.Helper()
	s.eventually(func(t *assert.CollectT) {
		var err error
		said, err = s.etcdctl(asked, arguments...)
		require.NoError(t, err, "%v: %s", arguments, said)
	})
	return said
}

func (s *site) eventually(check func(*assert.CollectT)) {
	s.Helper()
	require.EventuallyWithT(s, check, timeout, 300*time.Millisecond)
}

// save returns the file with a snapshot of a member.
func (s *site) save(m *machine) string {
	s.Helper()
	file := filepath.Join(s.TempDir(), "snapshot")
	said, err := s.etcdctl(m, "snapshot", "save", file)
	require.NoError(s, err, said)
	run(s.T, tool("etcdutl-"+s.version), "snapshot", "status", file)
	return file
}

// restoring returns the command that restores a snapshot for one member of a cluster.
func (s *site) restoring(file string, m *machine, cluster []*machine, flags ...string) []string {
	return append([]string{tool("etcdutl-" + s.version), "snapshot", "restore", file,
		"--data-dir", m.dir, "--name", m.name, "--initial-advertise-peer-urls", m.peers,
		initialCluster(cluster...)}, flags...)
}

// data waits until a member serves, and returns the keys that `write` made, with their revisions.
func (s *site) data(m *machine) (data string) {
	s.Helper()
	s.eventually(func(t *assert.CollectT) {
		ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
		defer cancel()
		m.client.ActiveConnection().ResetConnectBackoff()
		found, err := m.client.Get(ctx, "/registry/", clientv3.WithPrefix())
		require.NoError(t, err, m.name)
		data = ""
		for _, pair := range found.Kvs {
			data += fmt.Sprintln(pair)
		}
	})
	return data
}

// write adds a key, and returns the data.
func (s *site) write(m *machine) string {
	s.Helper()
	s.writes++
	s.retry(m, "put", fmt.Sprint("/registry/", s.writes), "object")
	return s.data(m)
}

// expect checks that exactly these machines are the voters of one cluster, which has this data and
// accepts writes.
func (s *site) expect(data string, machines ...*machine) {
	s.Helper()
	var names []string
	for _, m := range machines {
		require.Equal(s, data, s.data(m), m.name)
		names = append(names, m.name+" false")
	}
	proof := rand.Text()
	s.retry(machines[0], "put", "proof", proof)
	for _, m := range machines {
		require.Contains(s, s.retry(m, "get", "proof"), proof, m.name)
		s.eventually(func(t *assert.CollectT) {
			list, err := m.client.MemberList(s.Context())
			require.NoError(t, err)
			var listed []string
			for _, member := range list.Members {
				listed = append(listed, fmt.Sprint(member.Name, " ", member.IsLearner))
			}
			require.ElementsMatch(t, names, listed, "names, and whether each is a learner")
		})
	}
}
