//go:build interop

package interop_test

import (
	"context"
	"os"
	"testing"
	"time"
)

// TestRestartedClientsHaveValidCaches stops clients with persistent caches while others continue. Their
// caches are updated if the server's invalidation queue covers the gap, and are dropped otherwise.
// The same holds across a server restart, even with one backend down. The clients read correct data
// each time.
func TestRestartedClientsHaveValidCaches(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	m := newNativeMirror(ctx, t)
	m.start(ctx, t)
	f := newClientGroup(ctx, t, m.address, 3)
	f.startAll(ctx, t)
	away, busy := f.clients[:2], f.clients[2:]
	const queue = 100 // the default size, in transactions

	// rest stops the clients in away while the other client makes that many commits.
	rest := func(commits int) {
		t.Helper()
		f.stop(ctx, t, f.clients...)
		f.compare(ctx, t, f.clients...) // which also fills the caches
		for _, c := range f.clients {
			f.end(ctx, t, c)
		}
		f.think = 0
		f.start(ctx, t, busy[0])
		f.moreCommits(ctx, t, commits)
		f.stop(ctx, t, busy[0])
		f.end(ctx, t, busy[0])
	}
	// back restarts all clients, and checks how their caches were verified.
	back := func(want string) {
		t.Helper()
		f.think = 150 * time.Millisecond // the first to connect must not fill the queue alone
		f.startAll(ctx, t)
		f.stop(ctx, t, f.clients...)
		f.compare(ctx, t, f.clients...)
		f.noFailures(t)
		for _, c := range away {
			if got := c.account.Verified[len(c.account.Verified)-1]; got != want {
				t.Errorf("%s: %q, want %q", c.name, got, want)
			}
		}
		for _, c := range f.clients {
			f.end(ctx, t, c)
			f.start(ctx, t, c)
		}
	}
	rest(queue / 4)
	back("quick verification")
	rest(queue + queue/2)
	back("cache too old, clearing")

	// After a restart, the queue is refilled from the log.
	rest(queue / 4)
	m.raid.kill(ctx, t)
	m.start(ctx, t)
	back("quick verification")

	// The server starts without one backend. The record lists both as in sync.
	rest(queue / 4)
	m.raid.kill(ctx, t)
	aside := m.backendDir("1") + "-aside"
	if err := os.Rename(m.backendDir("1"), aside); err != nil {
		t.Fatal(err)
	}
	m.start(ctx, t)
	back("quick verification")
	f.status(ctx, t, m.raid, 2)
	if err := os.Rename(aside, m.backendDir("1")); err != nil {
		t.Fatal(err)
	}
	m.raid.run(ctx, t, "recover", "1", "-wait") // it may already have recovered automatically
	f.status(ctx, t, m.raid, 0)
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)
	f.noFailures(t)
	m.raid.stop(ctx, t)
	f.files(ctx, t, m.backendDir("1"), m.backendDir("2"))
	m.check(ctx, t)
}
