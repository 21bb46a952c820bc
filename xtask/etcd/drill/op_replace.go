// A member replacement: stop, `member remove`, `member add`, and a start on an empty disk.

package main

import (
	"context"
	"errors"
	"os"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	. "etcdclients/harness"
)

func init() {
	register(operation{name: "replace", perform: replaceLeader})
}

// The new member has the old one's address, so the applications can reach it while it has no data.
func replaceLeader(c *cluster) {
	m, id := c.leader()
	c.stop(m)
	Check(os.RemoveAll(m.dataDir))

	// An attempt that times out may take effect, and then its retry is rejected.
	c.waitFor("the removal of "+m.name, func(ctx context.Context) error {
		_, err := c.operator.MemberRemove(ctx, id)
		return ignore(err, rpctypes.ErrMemberNotFound)
	})
	c.waitFor("the addition of "+m.name, func(ctx context.Context) error {
		_, err := c.operator.MemberAdd(ctx, []string{m.peerURL()})
		return ignore(err, rpctypes.ErrPeerURLExist)
	})

	// The new member compares its flags with the member list of any other, which must be current.
	c.waitUntilReady()
	m.initialState = "existing"
	c.start(m)
	c.settle()
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}
