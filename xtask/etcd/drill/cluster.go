// Three members under etcd's flags, and the steps that operations are made of.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	memberCount = 3
	// etcd writes a .snap file after this many entries.
	snapshotCount = 10_000
	// An operator waits for this long after a member is ready, and then turns to the next one.
	settleTime = 5 * time.Second
)

type member struct {
	name, scheme, host, dataDir string
	// These apply from its next start.
	server       server
	initialState string
	// These override its other flags.
	extraFlags []string
}

// A rack gives the members of one cluster their names and addresses.
type rack struct{ namePrefix, network string }

var (
	mainRack    = rack{"m", "127.0.1."}
	standbyRack = rack{"s", "127.0.3."}
)

func (r rack) host(number int) string { return fmt.Sprint(r.network, number) }

func (m *member) clientAddress() string { return m.host + ":2379" }
func (m *member) clientURL() string     { return m.scheme + "://" + m.clientAddress() }
func (m *member) peerURL() string       { return m.scheme + "://" + m.host + ":2380" }
func (m *member) metricsURL() string    { return "http://" + m.host + ":2381" }

type cluster struct {
	*site
	store   store
	rack    rack
	members []*member
	// Nil for a cluster without TLS and users.
	security *security
	// The client for calls that belong to no application.
	operator  *clientv3.Client
	shutdowns []shutdown
	// The periods in which the applications may fail, because all members had to stop.
	outages []period
}

func (c *cluster) bootstrap(initial server) {
	for number := 1; number <= memberCount; number++ {
		name := fmt.Sprint(c.rack.namePrefix, number)
		c.members = append(c.members, &member{
			name:         name,
			scheme:       c.security.scheme(),
			host:         c.rack.host(number),
			dataDir:      c.dataPath(name),
			server:       initial,
			initialState: "new",
		})
	}

	for _, m := range c.members {
		c.start(m)
	}
	c.waitUntilReady()
	c.operator = c.connectWith(c.security.asRoot())
}

// each returns one property of every member.
func (c *cluster) each(property func(*member) string) (values []string) {
	for _, m := range c.members {
		values = append(values, property(m))
	}
	return values
}

// connect returns the client of an application.
func (c *cluster) connect() *clientv3.Client {
	return c.connectWith(c.security.asApplication())
}

// connectWith returns a client that knows all members, and is closed with the site.
func (c *cluster) connectWith(who credentials) *clientv3.Client {
	client := newClient(c.ctx, c.each((*member).clientURL), who)
	context.AfterFunc(c.ctx, func() { client.Close() })
	return client
}

// identityFlags are the flags that a start and a restore have in common.
func (c *cluster) identityFlags(m *member) []string {
	peers := c.each(func(m *member) string { return m.name + "=" + m.peerURL() })
	return []string{
		"--name=" + m.name,
		"--data-dir=" + m.dataDir,
		"--initial-cluster=" + strings.Join(peers, ","),
		"--initial-advertise-peer-urls=" + m.peerURL(),
	}
}

func (c *cluster) start(m *member) {
	command := exec.Command(*m.server.path, m.server.arguments...)
	command.Env = append(os.Environ(), m.server.environment...)
	command.Args = append(command.Args, c.identityFlags(m)...)
	command.Args = append(command.Args, c.security.memberFlags()...)
	command.Args = append(command.Args,
		"--initial-cluster-state="+m.initialState,
		"--listen-peer-urls="+m.peerURL(),
		"--advertise-client-urls="+m.clientURL(),
		"--listen-client-urls="+m.clientURL(),
		"--listen-metrics-urls="+m.metricsURL(),
		fmt.Sprint("--quota-backend-bytes=", 8<<30),
		// kubeadm sets these two. etcd 3.5 knows the second only as experimental.
		fmt.Sprint("--snapshot-count=", snapshotCount),
		"--"+m.server.experimentalPrefix+"watch-progress-notify-interval=5s",
	)
	command.Args = append(command.Args, m.extraFlags...)

	log.Print("starting ", m.name)
	c.startProcess(m.name, command)
}

// stop shuts a member down gracefully.
func (c *cluster) stop(m *member) {
	log.Print("stopping ", m.name)
	signalled := time.Now()
	c.stopProcess(m.name, syscall.SIGTERM)

	c.shutdowns = append(c.shutdowns, shutdown{m.clientAddress(), since(signalled)})
	log.Print(m.name, " has exited")
}

// waitUntilReady waits for the readiness probe of every running member.
func (c *cluster) waitUntilReady() {
	for _, m := range c.members {
		if c.processes[m.name] != nil {
			c.waitFor(m.name+" to be ready", probe(m.metricsURL()+"/readyz"))
		}
	}
}

// settle waits until the next member may be stopped.
func (c *cluster) settle() {
	c.waitUntilReady()
	log.Print("the members are ready")
	c.sleep(settleTime)
}

func (c *cluster) leader() (leader *member, id uint64) {
	c.waitFor("a leader", func(ctx context.Context) error {
		for _, m := range c.members {
			status, err := c.operator.Status(ctx, m.clientURL())
			if err == nil && status.Leader == status.Header.MemberId {
				leader = m
				id = status.Leader
				return nil
			}
		}
		return errors.New("no member leads")
	})
	return leader, id
}

func (c *cluster) except(excluded *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == excluded })
}

// connectTo returns an operator's client for one member. The caller closes it.
func (c *cluster) connectTo(m *member) *clientv3.Client {
	return newClient(c.ctx, []string{m.clientURL()}, c.security.asRoot())
}

func (c *cluster) status(m *member) (status *clientv3.StatusResponse) {
	c.waitFor("the status of "+m.name, func(ctx context.Context) (err error) {
		status, err = c.operator.Status(ctx, m.clientURL())
		return err
	})
	return status
}
