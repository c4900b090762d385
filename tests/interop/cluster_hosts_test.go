//go:build interop

package interop_test

import (
	"context"
	"io"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestTheManualChangesHosts follows "Add a host", "Replace a host" and "Remove a host" of
// docs/guide/cluster-operations.md on an external etcd while a client commits, and kills the leader after
// each change. In the end none of the original backends is left, and the new ones hold every
// acknowledged commit.
func TestTheManualChangesHosts(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	serve, allHosts := clusterBlock(t, "setups/etcd.md", "zeoraid serve"), clusterBlock(t, "setups/etcd.md", "<cluster>")
	s := newManualSite(ctx, t, "127.0.76.")

	// One etcd member is enough, because the test does not change etcd.
	otherMembers := regexp.MustCompile(`(,\w+=| )http://10\.0\.0\.[23]:\d+`)
	allHosts = otherMembers.ReplaceAllString(allHosts, "")
	without := func(host string) string {
		sections := `(?s)<host ` + host + `>.*?</host>|<filestorage \w>\s+host ` + host + `\n.*?</filestorage>`
		return regexp.MustCompile(sections).ReplaceAllString(allHosts, "")
	}
	install := func(text string, machines ...int) {
		for _, n := range machines {
			s.configure(n, text)
			if err := os.WriteFile(s.on(n, "/etc/zeoraid.token"), []byte("a-token-for-all-three-hosts\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	hosts := map[int]*process{}
	startHost := func(n int) { hosts[n] = s.serves(s.types(ctx, n, serve)) }
	stopHost := func(n int) {
		signalProcess(t, hosts[n], syscall.SIGTERM)
		hosts[n].wait(ctx, t)
	}
	switchOver := func(n int) {
		// The command is repeated, because the host may not be a standby yet.
		switchover := clusterBlock(t, "guide/cluster-operations.md", "zeoraid switchover two")
		s.succeeds(ctx, n, strings.Replace(switchover, "two", hostNames[n-1], 1))
	}

	install(without("three"), 1, 2)
	go io.Copy(io.Discard, s.types(ctx, 1, otherMembers.ReplaceAllString(clusterBlock(t, "setups/etcd.md", "etcd --name"), "")).stdout)
	startHost(1)
	startHost(2)
	f := newClientGroup(ctx, t, s.on(1, "10.0.0.1:8100,10.0.0.2:8100,10.0.0.3:8100"), 1)
	f.startAll(ctx, t)
	optimal := func(n int, backends string) {
		t.Helper()
		f.listen(t)
		f.allCommit(ctx, t, 3) // first, so that the leader notices a quick restart
		s.awaitStatusText(ctx, n, "optimal: mirror 1: "+backends+" backends in sync")
	}
	switchOver(1)
	optimal(1, "2 of 2")

	reload := func(n int, says string) {
		t.Helper()
		// The command is repeated, because the leader may not have seen a restart yet.
		block := clusterBlock(t, "guide/cluster-operations.md", "Add a host > zeoraid reload")
		if out := s.succeeds(ctx, n, block); !strings.Contains(out, says) {
			t.Fatalf("reload: %s", out)
		}
	}
	kill := func(n int) {
		hosts[n].SignalGroup(syscall.SIGKILL)
		<-hosts[n].Done()
	}
	// failOver kills the leader, waits for commits under its successor, and starts it again.
	failOver := func(n int) {
		t.Helper()
		signalProcess(t, hosts[n], syscall.SIGKILL)
		<-hosts[n].Done()
		f.listen(t)
		f.allCommit(ctx, t, 3)
		startHost(n)
	}

	t.Log("add host three; host two gets the file late")
	install(allHosts, 1, 3)
	startHost(3)
	reload(2, "add host three")
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	f.noFailures(t)
	f.end(ctx, t, f.clients[0])
	f.startAll(ctx, t)
	failOver(1)
	s.awaitStatusText(ctx, 1, "the file of host two differs")
	install(allHosts, 2)
	optimal(1, "3 of 3")

	t.Log("replace host two with a machine at another address")
	switchOver(1)
	kill(2)
	s.awaitStatusText(ctx, 1, "2 of 3 backends in sync")
	if err := os.RemoveAll(s.path(2)); err != nil {
		t.Fatal(err)
	}
	allHosts = strings.Replace(allHosts, "10.0.0.2:8200", "10.0.0.2:8201", 1)
	install(allHosts, 1, 2, 3)
	startHost(2)
	reload(1, "address of host two")
	failOver(1)
	optimal(1, "3 of 3")

	t.Log("remove host one, which keeps running")
	switchOver(2)
	install(without("one"), 2, 3)
	reload(3, "remove host one")
	failOver(2)
	optimal(2, "2 of 2")
	s.awaitStatusText(ctx, 2, "never leads: one")
	stopHost(1)

	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	stopHost(3)
	stopHost(2)
	f.files(ctx, t, s.path(2), s.path(3))
}
