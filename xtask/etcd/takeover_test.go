// A real etcd is stopped, and replaced in place.
package etcdclients

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// A site has the command lines of three members with TLS, which either binary can run.
type site struct {
	folder    string
	flags     [][]string
	endpoints []string
	running   [3]*process
}

func newSite(t *testing.T) *site {
	s := &site{folder: t.TempDir()}
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	authority := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now(),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	authority.Subject.CommonName = "authority"
	leaf := &x509.Certificate{SerialNumber: big.NewInt(2), NotBefore: authority.NotBefore,
		NotAfter: authority.NotAfter, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	leaf.Subject.CommonName = "member"
	write := func(name, kind string, der []byte) {
		text := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
		require.NoError(t, os.WriteFile(s.file(name), text, 0o600))
	}
	for name, it := range map[string]*x509.Certificate{"ca": authority, "cert": leaf} {
		der := must(x509.CreateCertificate(rand.Reader, it, authority, &key.PublicKey, key))
		write(name, "CERTIFICATE", der)
	}
	write("key", "EC PRIVATE KEY", must(x509.MarshalECPrivateKey(key)))
	var members []string
	for i := range 3 {
		members = append(members, fmt.Sprintf("m%d=https://%s", i, freeAddress()))
	}
	for _, member := range members {
		name, peers, _ := strings.Cut(member, "=")
		clients := "https://" + freeAddress()
		flags := []string{"--name", name, "--data-dir", s.file(name),
			"--initial-cluster", strings.Join(members, ","), "--initial-advertise-peer-urls", peers,
			"--listen-peer-urls", peers, "--listen-client-urls", clients,
			"--advertise-client-urls", clients}
		for _, side := range []string{"--", "--peer-"} {
			flags = append(flags, side+"cert-file", s.file("cert"), side+"key-file", s.file("key"),
				side+"trusted-ca-file", s.file("ca"), side+"client-cert-auth")
		}
		s.flags, s.endpoints = append(s.flags, flags), append(s.endpoints, clients)
	}
	return s
}

func (s *site) file(name string) string { return filepath.Join(s.folder, name) }

func (s *site) start(t *testing.T, program ...string) {
	for i, flags := range s.flags {
		s.running[i] = start(t, slices.Concat(program, flags)...)
	}
	for _, member := range s.running {
		member.waitToSay(t, "ready to serve client requests")
	}
}

func (s *site) stop(members ...int) {
	for _, i := range members {
		s.running[i].Process.Signal(syscall.SIGTERM)
		s.running[i].Wait()
	}
}

func (s *site) connect(t *testing.T, user string, endpoints ...string) *clientv3.Client {
	files := transport.TLSInfo{
		CertFile: s.file("cert"), KeyFile: s.file("key"), TrustedCAFile: s.file("ca"),
	}
	client := must(clientv3.New(clientv3.Config{Endpoints: endpoints, Username: user, Password: user,
		TLS: must(files.ClientConfig()), DialTimeout: timeout, Logger: zap.NewNop()}))
	t.Cleanup(func() { client.Close() })
	return client
}

// everything returns all that root can see of a cluster through one member.
func everything(t *testing.T, root *clientv3.Client, oldest int64) (all []string) {
	ctx := t.Context()
	now := must(root.Get(ctx, "", clientv3.WithPrefix()))
	all = append(all, fmt.Sprint(now.Header.ClusterId, now.Header.MemberId, now.Header.Revision))
	for revision := oldest - 1; revision <= now.Header.Revision; revision++ {
		then, err := root.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err != nil {
			all = append(all, err.Error())
		} else {
			all = append(all, fmt.Sprint(then.Kvs))
		}
	}
	for _, lease := range must(root.Leases(ctx)).Leases {
		alive := must(root.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()))
		all = append(all, fmt.Sprint(alive.ID, alive.GrantedTTL, alive.Keys))
	}
	for _, user := range must(root.UserList(ctx)).Users {
		all = append(all, fmt.Sprint(user, must(root.UserGet(ctx, user)).Roles))
	}
	return append(all, fmt.Sprint(must(root.RoleGet(ctx, "app")).Perm),
		fmt.Sprint(must(root.MemberList(ctx)).Members))
}

func TestAnEtcdWithTlsAndUsersIsReplacedInPlace(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	s.start(t, tool("etcd"))
	anyone := s.connect(t, "", s.endpoints[1])
	for _, name := range []string{"root", "app"} {
		must(anyone.UserAdd(ctx, name, name))
		must(anyone.RoleAdd(ctx, name))
		must(anyone.UserGrantRole(ctx, name, name))
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(anyone.RoleGrantPermission(ctx, "app", "app/", "app0", readWrite))
	must(anyone.AuthEnable(ctx))
	root, app := s.connect(t, "root", s.endpoints[1]), s.connect(t, "app", s.endpoints...)
	lease := must(app.Grant(ctx, 600)).ID
	must(app.Put(ctx, "app/leased", "v", clientv3.WithLease(lease)))
	for i := range 60 {
		must(root.Put(ctx, fmt.Sprint("app/", i%7), fmt.Sprint(i)))
		must(root.Delete(ctx, fmt.Sprint("app/", i%5), clientv3.WithRange(fmt.Sprint("app/", i%8))))
	}
	const oldest = 40
	must(root.Compact(ctx, oldest))
	// At the member that stops before the quorum is lost: etcd would end a watch after that.
	events := root.Watch(ctx, "app/live", clientv3.WithCreatedNotify())
	<-events

	// One member alone cannot switch, and then falls behind.
	s.stop(0)
	early := start(t, slices.Concat([]string{kvServer, "etcd"}, s.flags[0])...)
	early.waitToSay(t, "still runs etcd")
	must(app.Put(ctx, "app/last", "write"))
	expected := everything(t, root, oldest)
	snapshot := s.file("snapshot")
	run(t, tool("etcdctl-3.7"), "--endpoints", s.endpoints[1], "--user", "root:root", "--cacert",
		s.file("ca"), "--cert", s.file("cert"), "--key", s.file("key"), "snapshot", "save", snapshot)
	s.stop(1, 2)

	// The clients have never been closed.
	s.start(t, kvServer, "etcd")
	require.Equal(t, expected, everything(t, root, oldest))
	must(app.KeepAliveOnce(ctx, lease))
	must(app.Put(ctx, "app/live", "on"))
	resumed := <-events
	require.NoError(t, resumed.Err())
	require.Equal(t, "on", string(resumed.Events[0].Kv.Value))
	_, err := app.Put(ctx, "other", "v")
	require.ErrorContains(t, err, "permission denied")

	s.stop(0, 1, 2)
	for _, flags := range s.flags {
		require.NoError(t, os.RemoveAll(flags[3]))
		run(t, slices.Concat([]string{tool("etcdutl"), "snapshot", "restore", snapshot}, flags[:8])...)
	}
	s.start(t, kvServer, "etcd")
	// A restore forgets the client URLs, and each member has announced them again.
	require.Equal(t, expected, everything(t, s.connect(t, "root", s.endpoints[1]), oldest))
}
