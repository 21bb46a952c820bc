// etcd's command-line tools, and moving a store out and in again.
package etcdclients

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestEtcdctlRunsEveryCommand(t *testing.T) {
	for _, version := range []string{"3.5", "3.7"} {
		t.Run(version, func(t *testing.T) { testEtcdctl(t, version) })
	}
}

func testEtcdctl(t *testing.T, version string) {
	nodes := startCluster(t, 3)
	asked := nodes[0]
	command := func(line string) []string {
		program := []string{tool("etcdctl-" + version), "--endpoints", asked.address}
		return append(program, strings.Fields(line)...)
	}
	expect := func(line, pattern string) string {
		t.Helper()
		output := run(t, command(line)...)
		require.Regexp(t, pattern, output, line)
		return output
	}
	expect("version", "etcdctl version: "+version)
	expect("put a 1", "^OK\n$")
	expect("put a 2 --prev-kv", "^OK\na\n1\n$")
	expect("get a --rev 2", "^a\n1\n$")
	expect("get --prefix a --consistency s -w json", `"mod_revision":3`)
	txn := exec.Command(command("txn")[0], command("txn")[1:]...)
	txn.Stdin = strings.NewReader("value(\"a\") = \"2\"\n\nput b 1\nget b\n\n\n")
	require.Equal(t, "SUCCESS\n\nOK\n\nb\n1\n", string(must(txn.Output())))
	expect("del a --prev-kv", "^1\na\n2\n$")
	start(t, command("watch a --rev 3")...).waitToSay(t, "PUT\na\n2\nDELETE\na\n")
	expect("compaction 5 --physical", "compacted revision 5")

	lease := strings.Fields(expect("lease grant 600", `granted with TTL\(600s\)`))[1]
	expect("put c 1 --lease "+lease, "OK")
	expect("lease timetolive --keys "+lease, `remaining\(5..s\), attached keys\(\[c\]\)`)
	expect("lease keep-alive --once "+lease, `keepalived with TTL\(600\)`)
	expect("lease list", "found 1 leases\n"+lease)
	expect("lease revoke "+lease, "revoked")
	expect("lock name echo inside", "inside")
	start(t, command("elect chief myself")...).waitToSay(t, "myself")
	start(t, command("elect --listen chief")...).waitToSay(t, "myself")

	expect("endpoint health --cluster", "(.* is healthy.*\n){3}")
	expect("endpoint status --cluster", "true, false")
	hashes := expect("endpoint hashkv --cluster --rev 5", "(.*, .*\n){3}")
	require.Equal(t, 3, strings.Count(hashes, strings.Fields(hashes)[1]))
	asked.call("Maintenance.Alarm", "action:ACTIVATE alarm:NOSPACE memberID:1")
	expect("alarm list", "NOSPACE")
	expect("alarm disarm", "NOSPACE")
	expect("alarm list", "^$")
	expect("defrag --cluster", "(Finished defragmenting.*\n){3}")
	file := filepath.Join(t.TempDir(), "snapshot")
	expect("snapshot save "+file, "Snapshot saved")
	if version == "3.5" {
		expect("snapshot status "+file, `\w+, 10, `)
		expect("snapshot restore "+file+" --data-dir "+file+".etcd", "restored snapshot")
	} else {
		expect("get b --stream", "^b\n1\n$")
		expect("downgrade validate 3.4", "success")
		expect("downgrade enable 3.4", "success")
		expect("downgrade cancel", "success")
	}

	mirror := startCluster(t, 1)[0]
	start(t, command("make-mirror --prefix b "+mirror.address)...)
	for _, key := range []string{"b1", "b2"} {
		expect("put "+key+" 1", "OK")
		waitFor(t, "the copy", func() bool { return must(mirror.Get(t.Context(), key)).Count == 1 })
	}

	address := freeAddress()
	id := fmt.Sprintf("%x", memberID(t, asked, 4))
	expect("member add new --learner --peer-urls http://"+freeAddress(), "Member +"+id+" added")
	expect("member update "+id+" --peer-urls http://"+address, "Member +"+id+" updated")
	expect("member list", id+", unstarted, , http://"+address+", , true")
	startNode(t, "--join", asked.address, "--bind", address).waitToServe(t)
	waitFor(t, "a vote", func() bool { return start(t, command("member promote "+id)...).Wait() == nil })
	expect("member list", id+", started, node4, .*, false")
	expect("member remove "+id, "Member +"+id+" removed")
	asked = leader(t, nodes)
	expect(fmt.Sprintf("move-leader %x", memberID(t, asked, 2)), "Leadership transferred")

	if !testing.Short() {
		asked = mirror
		expect("check datascale", "PASS")
		// Its verdict depends on the machine.
		perf := start(t, command("check perf")...)
		perf.Wait()
		require.Contains(t, perf.said(), "Throughput")
		require.NotContains(t, perf.said(), "too many errors")
	}
}

// content lists the revision, the pairs and the leases of a store.
func (n *node) content(t *testing.T) map[string]string {
	all := must(n.Get(t.Context(), "", clientv3.WithPrefix()))
	content := map[string]string{"revision": fmt.Sprint(all.Header.Revision)}
	for _, pair := range all.Kvs {
		content["key "+string(pair.Key)] = pair.String()
	}
	for _, listed := range must(n.Leases(t.Context())).Leases {
		lease := must(n.TimeToLive(t.Context(), listed.ID, clientv3.WithAttachedKeys()))
		content[fmt.Sprint("lease ", lease.ID)] = fmt.Sprint(lease.GrantedTTL, len(lease.Keys))
	}
	return content
}

func TestAStoreMovesToEtcdAndBack(t *testing.T) {
	ctx, first := t.Context(), startCluster(t, 1)[0]
	lease, unused := must(first.Grant(ctx, 600)).ID, must(first.Grant(ctx, 700)).ID
	for i := range 1000 {
		must(first.Txn(ctx).Then(
			clientv3.OpPut(fmt.Sprint("plain\xff", i%700), strings.Repeat("v", 7*i)),
			clientv3.OpPut(fmt.Sprint("leased", i), "", clientv3.WithLease(lease))).Commit())
	}
	must(first.Put(ctx, "long", strings.Repeat("v", 1_500_000)))
	// No key has the last revision.
	must(first.Delete(ctx, "leased1", clientv3.WithPrefix()))
	save := func(from *node) string {
		file := filepath.Join(t.TempDir(), "snapshot")
		run(t, tool("etcdctl-3.7"), "--endpoints", from.address, "snapshot", "save", file)
		return file
	}
	file := save(first)
	run(t, tool("etcdutl-3.7"), "snapshot", "status", file)
	run(t, tool("etcdutl-3.7"), "snapshot", "restore", file, "--data-dir", file+".etcd")
	etcd := startEtcd(t, file+".etcd")
	require.Equal(t, first.content(t), etcd.content(t))

	second := startCluster(t, 1)[0]
	follow := exec.CommandContext(ctx,
		kvCli, "--endpoints", second.address, "import", "--from-etcd", etcd.address)
	var output strings.Builder
	follow.Stdout, follow.Stderr = &output, &output
	enter := must(follow.StdinPipe())
	require.NoError(t, follow.Start())
	waitFor(t, "the copy", func() bool { return must(second.Get(ctx, "long")).Count == 1 })
	_, err := second.Put(ctx, "early", "")
	require.ErrorContains(t, err, "import in progress")
	must(etcd.Put(ctx, "late", "", clientv3.WithLease(must(etcd.Grant(ctx, 800)).ID)))
	must(etcd.Delete(ctx, "leased2", clientv3.WithPrefix()))
	must(etcd.Revoke(ctx, unused))
	must(enter.Write([]byte("\n")))
	require.NoError(t, follow.Wait(), &output)
	require.Contains(t, output.String(), "both stores have the same content")
	require.Equal(t, etcd.content(t), second.content(t))

	third := startCluster(t, 1)[0]
	run(t, kvCli, "--endpoints", third.address, "import", "--from-snapshot", save(etcd))
	require.Equal(t, etcd.content(t), third.content(t))
}
