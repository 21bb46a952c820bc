// The workload control-plane: a Kubernetes cluster, with one API server at each member.
//
// xtask/bench/src/cluster/site owns the servers and judges the results. It sends one command in
// each line of the standard input, and gets one line of JSON when the command has finished.

package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"os"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type command struct {
	Name string
	// An index into --endpoints.
	Member  int
	PeerURL string `json:"peer_url"`
	content
	schedule
}

type controlPlane struct {
	members []string
	// A client of all members.
	client                      *clientv3.Client
	leases, pods, events, nodes *resource
	tally                       *tally
	traffic                     *traffic
}

func serveCommands(members []string) {
	shareCores()

	plane := newControlPlane(members)
	input := json.NewDecoder(os.Stdin)
	input.DisallowUnknownFields()
	output := json.NewEncoder(os.Stdout)
	for {
		var next command
		err := input.Decode(&next)
		if err == io.EOF {
			return
		}

		result := plane.execute(must(next, err))
		if err := output.Encode(result); err != nil {
			log.Fatal(err)
		}
	}
}

func newControlPlane(members []string) *controlPlane {
	leaderFirst(slices.Clone(members))

	plane := &controlPlane{members: members, client: connect(members...), tally: newTally()}
	plane.leases = plane.newResource("leases", 500)
	plane.pods = plane.newResource("pods", 10_000)
	plane.events = plane.newResource("events", 700)
	plane.nodes = plane.newResource("minions", 8000)
	return plane
}

func (p *controlPlane) execute(c command) any {
	switch c.Name {
	case "fill":
		p.fill(c.content)
		p.startCaches()
	case "start-traffic":
		p.traffic = startTraffic(p, c.schedule)
	case "stop-traffic":
		return p.traffic.stop()
	case "leader":
		return slices.Index(p.members, leaderFirst(slices.Clone(p.members))[0])
	case "relist":
		p.relist(p.members[c.Member])
	case "compact":
		p.compactAll()
	case "replace":
		p.replaceMember(c.PeerURL)
	case "await":
		awaitMember(p.members[c.Member])
	default:
		log.Fatalf("there is no command %q", c.Name)
	}
	return nil
}

// Returns the resources in the order of a schedule's mix.
func (p *controlPlane) resources() []*resource {
	return []*resource{p.leases, p.pods, p.events, p.nodes}
}

func (p *controlPlane) revision() int64 {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return must(p.client.Get(ctx, "/")).Header.Revision
}

func (p *controlPlane) startCaches() {
	revision := p.revision()
	for _, r := range p.resources() {
		for _, member := range p.members {
			r.caches = append(r.caches, startCache(r, member, revision))
		}
	}
}
