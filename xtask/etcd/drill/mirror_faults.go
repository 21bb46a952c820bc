// What happens to a mirror and its two clusters. Each fault restarts what it has killed.

package main

import (
	"context"
	"crypto/rand"
	"syscall"
	"time"
)

// Long enough for an election.
const crashTime = 3 * time.Second

type fault struct {
	name        string
	strike      func(*mirrorRun)
	killsMirror bool
}

var mirrorFaults = []fault{
	{name: "kill etcd's leader", strike: func(r *mirrorRun) { r.source.crashLeader() }},
	{name: "kill the standby's leader", strike: func(r *mirrorRun) { r.crashLeader() }},
	{name: "kill the mirror", strike: (*mirrorRun).crashMirror, killsMirror: true},
	{name: "kill a follower of etcd", strike: func(r *mirrorRun) { r.source.crashFollower() }},
	{name: "kill a follower of the standby", strike: func(r *mirrorRun) { r.crashFollower() }},
	{name: "add a user", strike: (*mirrorRun).addUser},
	{name: "kill the mirror, and compact", strike: (*mirrorRun).overtakeMirror, killsMirror: true},
	{name: "kill all of etcd", strike: func(r *mirrorRun) { r.source.crash(r.source.members...) }},
	{name: "kill all of the standby", strike: func(r *mirrorRun) { r.crash(r.members...) }},
}

func (c *cluster) crash(members ...*member) {
	for _, m := range members {
		c.stopProcess(m.name, syscall.SIGKILL)
	}
	c.sleep(crashTime)

	for _, m := range members {
		c.start(m)
	}
}

func (c *cluster) crashLeader() {
	leader, _ := c.leader()
	c.crash(leader)
}

func (c *cluster) crashFollower() {
	leader, _ := c.leader()
	c.crash(c.except(leader)[0])
}

func (r *mirrorRun) crashMirror() {
	r.killMirror()
	r.sleep(crashTime)
	r.startMirror(frequentComparisons)
}

// overtakeMirror discards the history from which the mirror would resume.
func (r *mirrorRun) overtakeMirror() {
	r.killMirror()
	r.sleep(crashTime)

	r.waitFor("a compaction", func(ctx context.Context) error {
		revision, err := currentRevision(ctx, r.source.operator)
		if err == nil {
			_, err = r.source.operator.Compact(ctx, revision)
		}
		return err
	})
	r.startMirror(frequentComparisons)
}

// addUser invalidates the mirror's token, and makes it download a snapshot.
func (r *mirrorRun) addUser() {
	r.waitFor("a new user", func(ctx context.Context) error {
		_, err := r.source.operator.UserAdd(ctx, rand.Text(), r.security.password)
		return err
	})
}
