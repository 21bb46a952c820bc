// Every command of etcdutl, on snapshots of Quorate.
package etcdclients

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var stores = map[string]func(*site, *clientv3.Client){
	"new": func(*site, *clientv3.Client) {},
	"emptied": func(s *site, client *clientv3.Client) {
		must(client.Put(s.Context(), "key", ""))
		must(client.Delete(s.Context(), "key"))
	},
	"used": func(s *site, client *clientv3.Client) {
		ctx := s.Context()
		lease := must(client.Grant(ctx, 600)).ID
		for i := range 300 {
			must(client.Txn(ctx).Then(
				clientv3.OpPut(fmt.Sprint("plain\xff", i%200), strings.Repeat("v", 20*i)),
				clientv3.OpPut(fmt.Sprint("leased", i), "", clientv3.WithLease(lease))).Commit())
		}
		must(client.Delete(ctx, "leased1", clientv3.WithPrefix()))
		must(client.Compact(ctx, must(client.Put(ctx, "last", "")).Header.Revision-1))
		for _, name := range []string{"root", "app"} {
			must(client.UserAdd(ctx, name, name))
			must(client.RoleAdd(ctx, name))
			must(client.UserGrantRole(ctx, name, name))
		}
		must(client.RoleGrantPermission(ctx, "app", "last", "", clientv3.PermissionType(clientv3.PermRead)))
		must(client.AuthEnable(ctx))
	},
}

// The storage versions that `etcdutl migrate` goes through. It takes one step at a time.
var migrations = map[string][]string{"3.6": {"3.5", "3.6"}, "3.7": {"3.7", "3.6", "3.5", "3.6"}}

func TestEtcdutlRunsEveryCommand(t *testing.T) {
	for _, version := range []string{"3.5", "3.6", "3.7"} {
		for name, fill := range stores {
			t.Run(version+"/"+name, func(t *testing.T) {
				t.Parallel()
				testEtcdutl(newSite(t, version), fill)
			})
		}
	}
}

func testEtcdutl(s *site, fill func(*site, *clientv3.Client)) {
	ctx, etcd, etcdutl := s.Context(), s.program, tool("etcdutl-"+s.version)
	s.program = quorate
	m := s.machines("a")[0]
	content := func() map[string]string {
		s.data(m)
		return (&node{Client: m.client}).content(s.T)
	}
	s.start(m)
	s.data(m)
	fill(s, m.client)
	expected, file := content(), s.save(m)
	users := s.retry(m, "user", "list") + s.retry(m, "role", "list")
	all := must(m.client.Get(ctx, "", clientv3.WithPrefix()))
	s.lose(m)

	// In a file of etcd too, the first write makes the first revision that etcdutl sees.
	saved := all.Header.Revision
	if saved == 1 {
		saved = 0
	}
	var status struct{ Revision, TotalKey, HashRevision int64 }
	report := func(arguments ...string) {
		said := run(s.T, append([]string{etcdutl, "-w", "json"}, arguments...)...)
		require.NoError(s, json.Unmarshal([]byte(said), &status), said)
	}
	report("snapshot", "status", file)
	require.Equal(s, saved, status.Revision)
	if s.version != "3.5" {
		require.Equal(s, all.Count, status.TotalKey)
	}
	// In 3.6, hashkv panics on a key with a lease, also in a file of etcd.
	if s.version == "3.7" || s.version == "3.6" && all.Count == 0 {
		// This command writes to the file.
		run(s.T, "cp", file, s.file("hashed"))
		report("hashkv", s.file("hashed"))
		require.Equal(s, all.Header.Revision, status.HashRevision)
	}

	for _, revision := range []int64{all.Header.Revision, saved + 1000} {
		for _, s.program = range [][]string{etcd, quorate} {
			restore := s.restoring(file, m, []*machine{m})
			if revision > all.Header.Revision {
				restore = append(restore, "--bump-revision=1000", "--mark-compacted")
			}
			run(s.T, restore...)
			run(s.T, etcdutl, "defrag", "--data-dir", m.dir)
			for _, target := range migrations[s.version] {
				run(s.T, etcdutl, "migrate", "--data-dir", m.dir, "--target-version", target)
			}
			if s.version == "3.5" {
				run(s.T, etcdutl, "backup", "--with-v3", "--data-dir", m.dir, "--backup-dir", s.TempDir())
			}
			s.start(m)
			// Quorate raises the revision itself, unless etcdutl has done so.
			if s.runsQuorate() && revision == all.Header.Revision {
				s.data(m)
				revision = must(m.client.Get(ctx, "last")).Header.Revision
				require.Greater(s, revision, all.Header.Revision+1_000_000_000)
			}
			expected["revision"] = fmt.Sprint(revision)
			require.Equal(s, expected, content(), s.program)
			require.Equal(s, users, s.retry(m, "user", "list")+s.retry(m, "role", "list"))
			if users != "" {
				app := s.connect("member", "app", m.clients)
				require.EqualValues(s, 1, must(app.Get(ctx, "last")).Count)
				_, err := app.Put(ctx, "last", "")
				require.ErrorContains(s, err, "permission denied")
			}
			// A client that is behind must learn it, and one that is not must miss nothing.
			if revision > 2 {
				behind := <-m.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision-1))
				require.Equal(s, revision, behind.CompactRevision, s.program)
			}
			require.Equal(s, revision+1, must(m.client.Put(ctx, "next", "")).Header.Revision)
			next := <-m.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision+1))
			require.Equal(s, "next", string(next.Events[0].Kv.Key))
			// Deleting from the trees is what tests their shape.
			last := must(m.client.Delete(ctx, "", clientv3.WithPrefix())).Header.Revision
			must(m.client.Compact(ctx, last, clientv3.WithCompactPhysical()))
			s.save(m)
			s.lose(m)
		}
	}
}
