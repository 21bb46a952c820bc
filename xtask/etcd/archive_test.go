// A standby and its archive give an unchanged etcd a restore to any revision or second.
package etcdclients

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestTheArchiveOfAStandbyRestoresIntoEtcd(t *testing.T) {
	t.Parallel()
	ctx, archive := t.Context(), t.TempDir()
	source, standby := startEtcd(t, t.TempDir()), startCluster(t, 1)[0]
	lease := must(source.Grant(ctx, 600)).ID

	write := func(round int) map[string]string {
		for i := range 20 {
			must(source.Txn(ctx).Then(
				clientv3.OpPut(fmt.Sprint("plain\xff", i%7), fmt.Sprint(round, i)),
				clientv3.OpPut(fmt.Sprint("leased", round, i), "", clientv3.WithLease(lease))).Commit())
		}
		must(source.Delete(ctx, fmt.Sprint("leased", round, 1), clientv3.WithPrefix()))
		return source.content(t)
	}
	mirror := func() {
		running := start(t,
			kvCli, "--endpoints", standby.address, "migrate", "mirror", "--from-etcd", source.address)
		defer running.kill()

		revision := must(source.Get(ctx, "none")).Header.Revision
		waitFor(t, "the mirror", func() bool {
			return must(standby.Get(ctx, "none")).Header.Revision == revision
		})
	}

	first := write(0)
	mirror()
	archiver := start(t, kvBackup, "run", archive, "--endpoints", standby.address)
	archiver.waitToSay(t, "is complete")
	second := time.Now().Truncate(time.Second).Add(time.Second)
	time.Sleep(time.Until(second) + time.Millisecond)

	// The mirror is down during these writes, so it sends them as a batch.
	middle, last := write(1), write(2)
	mirror()
	require.NoError(t, archiver.Process.Signal(syscall.SIGTERM))
	require.NoError(t, archiver.Wait(), archiver.said())

	for target, expected := range map[string]map[string]string{
		"--at=" + second.Format(time.RFC3339): first,
		"--revision=" + middle["revision"]:    middle,
		"--revision=" + last["revision"]:      last,
	} {
		file := filepath.Join(t.TempDir(), "snapshot")
		run(t, kvBackup, "restore", archive, target, "--format=etcd", "--output", file)
		run(t, tool("etcdutl-3.7"), "snapshot", "restore", file, "--data-dir", file+".etcd")

		restored := startEtcd(t, file+".etcd")
		require.Equal(t, expected, restored.content(t), target)
		must(restored.Put(ctx, "written", ""))
	}
}
