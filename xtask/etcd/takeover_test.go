// A real etcd is stopped, and replaced in place.
package etcdclients

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// everything returns all that root can see of a cluster through one member.
func everything(t *testing.T, root *clientv3.Client, oldest int64) (all []string) {
	ctx := t.Context()
	now := must(root.Get(ctx, "", clientv3.WithPrefix()))
	all = append(all, fmt.Sprint(now.Header.Revision))
	for revision := oldest - 1; revision <= now.Header.Revision; revision++ {
		then, err := root.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err != nil {
			all = append(all, err.Error())
		} else {
			all = append(all, fmt.Sprint(then.Kvs))
		}
	}
	return append(all, present(t, root)...)
}

// present describes all that a restore keeps: everything but the revision and the history.
func present(t *testing.T, root *clientv3.Client) (all []string) {
	ctx := t.Context()
	now := must(root.Get(ctx, "", clientv3.WithPrefix()))
	all = append(all, fmt.Sprint(now.Header.ClusterId, now.Header.MemberId, now.Kvs))
	for _, lease := range must(root.Leases(ctx)).Leases {
		alive := must(root.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()))
		all = append(all, fmt.Sprint(alive.ID, alive.GrantedTTL, alive.Keys))
	}
	for _, user := range must(root.UserList(ctx)).Users {
		all = append(all, fmt.Sprint(user, must(root.UserGet(ctx, user)).Roles))
	}
	for _, role := range must(root.RoleList(ctx)).Roles {
		all = append(all, fmt.Sprint(role, must(root.RoleGet(ctx, role)).Perm))
	}
	return append(all, fmt.Sprint(must(root.MemberList(ctx)).Members))
}

// takeOver starts Quorate on stopped machines, and waits until all serve.
func (s *site) takeOver(machines ...*machine) {
	s.program = quorate
	s.start(machines...)
	for _, m := range machines {
		s.data(m)
	}
}

// switchTooEarly replaces etcd on one machine only, which must not work.
func (s *site) switchTooEarly(m *machine) {
	s.stop(m)
	s.program = quorate
	s.start(m)
	m.process.waitToSay(s.T, "still runs etcd")
	require.Error(s, m.process.Wait())
}

func TestTakeoverOfAnEtcdWithTlsAndUsers(t *testing.T) {
	s, ctx := newSite(t, "3.7"), t.Context()
	all := s.found("a", "b", "c")
	anyone := all[1].client
	for _, name := range []string{"root", "app"} {
		must(anyone.UserAdd(ctx, name, name))
		must(anyone.RoleAdd(ctx, name))
		must(anyone.UserGrantRole(ctx, name, name))
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(anyone.RoleGrantPermission(ctx, "app", "app/", "app0", readWrite))
	must(anyone.AuthEnable(ctx))
	root := s.connect("member", "root", all[1].clients)
	app := s.connect("member", "app", all[0].clients, all[1].clients, all[2].clients)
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
	s.switchTooEarly(all[0])
	must(app.Put(ctx, "app/last", "write"))
	expected, saved, snapshot := everything(t, root, oldest), present(t, root), s.save(all[1])
	s.stop(all[1:]...)

	// The clients have never been closed.
	s.takeOver(all...)
	require.Equal(t, expected, everything(t, root, oldest))
	must(app.KeepAliveOnce(ctx, lease))
	must(app.Put(ctx, "app/live", "on"))
	resumed := <-events
	require.NoError(t, resumed.Err())
	require.Equal(t, "on", string(resumed.Events[0].Kv.Value))
	_, err := app.Put(ctx, "other", "v")
	require.ErrorContains(t, err, "permission denied")

	s.lose(all...)
	for _, m := range all {
		run(t, s.restoring(snapshot, m, all)...)
	}
	s.takeOver(all...)
	// A restore forgets the client URLs, and each member has announced them again.
	restored := s.connect("member", "root", all[1].clients)
	require.Equal(t, saved, present(t, restored))
	_, err = restored.Get(ctx, "app/live", clientv3.WithRev(resumed.Header.Revision))
	require.ErrorContains(t, err, "compacted")
}

// Each release keeps its members elsewhere: in the database, in a .snap file, or only in the log.
func TestTakeoverOfAClusterWhoseMembersHaveChanged(t *testing.T) {
	histories := map[string]func(*site) []*machine{
		"grown": func(s *site) []*machine { return s.grow("a", "b", "c") },
		"replaced": func(s *site) []*machine {
			// This puts the first changes into a .snap file.
			s.common, s.peerURLCount = append(s.common, "--snapshot-count=20"), 2
			all := append(s.grow("a", "b", "c"), s.machines("d")...)
			for range 25 {
				must(all[0].client.Put(s.Context(), "filler", ""))
			}
			s.lose(all[0])
			s.remove(all[0], all[1])
			s.join(all[3], true, all[1:3]...)
			// This one comes back with its name and URLs, and another id.
			s.lose(all[2])
			s.remove(all[2], all[1])
			s.join(all[2], false, all[1], all[3])
			return all[1:]
		},
	}
	for _, version := range []string{"3.4", "3.5", "3.6", "3.7"} {
		for name, history := range histories {
			t.Run(version+"/"+name, func(t *testing.T) {
				if _, err := os.Stat(tool("etcd-3.4")); version == "3.4" && err != nil {
					t.Skip("put a binary of etcd 3.4 at ", tool("etcd-3.4"))
				}
				t.Parallel()
				s := newSite(t, version)
				all := history(s)
				s.expect(s.write(all[0]), all...)
				s.switchTooEarly(all[0])
				data, expected := s.write(all[1]), everything(t, all[1].client, 2)
				s.stop(all[1:]...)
				s.takeOver(all...)
				require.Equal(t, expected, everything(t, all[1].client, 2))
				s.expect(data, all...)
				// The other two are a quorum only if both are voters.
				s.lose(all[0])
				require.True(t, strings.HasPrefix(s.write(all[2]), data))
			})
		}
	}
}

func TestTakeoverKeepsTheNoSpaceAlarm(t *testing.T) {
	t.Parallel()
	s := newSite(t, "3.7")
	all := s.found("a", "b", "c")
	data, client := s.write(all[0]), all[0].client
	must(pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE,
		MemberID: must(client.Get(t.Context(), "key")).Header.MemberId,
	}))
	alarms := s.retry(all[1], "alarm", "list")
	s.stop(all...)
	s.takeOver(all...)
	require.Equal(t, alarms, s.retry(all[1], "alarm", "list"))
	_, err := client.Put(t.Context(), "key", "")
	require.ErrorContains(t, err, "database space exceeded")
	s.retry(all[2], "alarm", "disarm")
	s.expect(data, all...)
}

func TestTakeoverOfAnEtcdWithRaisedLimits(t *testing.T) {
	s, ctx := newSite(t, "3.7"), t.Context()
	usual := s.common
	// With its short timeouts, etcd would hold an election during the write.
	s.common = append(s.common, "--max-request-bytes=10485760", "--election-timeout=5000")
	all := s.found("a", "b", "c")
	value := strings.Repeat("v", 10<<20-100)
	must(all[0].client.Put(ctx, "large", value))
	s.stop(all...)

	// The stored value does not depend on the flag.
	s.common = usual
	s.takeOver(all...)
	for _, m := range all {
		read := must(m.client.Txn(ctx).Then(clientv3.OpGet("large")).Commit())
		require.True(t, string(read.Responses[0].GetResponseRange().Kvs[0].Value) == value)
	}
}
