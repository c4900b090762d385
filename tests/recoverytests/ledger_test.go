//go:build interop && linux

package recoverytests

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const commitInterval = 500 * time.Millisecond

// keys is a state of a database: the keys of the commits that it has.
type keys map[string]bool

// commit is an acknowledged transaction. The others may be in any state, and a kill may split them.
type commit struct {
	key          string
	first, last  storage.TID // the range of its tids
	began, ended time.Time
}

// ledger records what the clients of one application were told.
type ledger struct {
	databases []string // each of its transactions writes to all
	clients   []*client
	paused    atomic.Bool
	failure   atomic.Pointer[error] // of the last commit that has failed

	mu      sync.Mutex // guards the fields below, unless the clients are paused
	commits []commit
	current keys // what the site must serve
}

// client is a process of testdata/client.py that uses only one host, whether that leads or not.
type client struct {
	host *host

	mu        sync.Mutex // held during a request
	in        io.Writer
	out       *json.Decoder
	cmd       *exec.Cmd
	committed time.Time // when the last acknowledged commit began
	failure   error
}

type reply struct {
	Error string
	TIDs  map[string]storage.TID
	Keys  map[string]keys
}

// startClients starts those that are missing. They write until the test ends.
func (s *site) startClients() {
	if s.clients == nil {
		s.current = keys{}
	}
	for _, h := range s.replicas()[len(s.clients):] {
		ctx := s.t.Context()
		args := append([]string{"testdata/client.py", h.name, h.address(zeoPort), testutil.MemoryDir(s.t)}, s.databases...)
		cmd := exec.CommandContext(ctx, testutil.Python(s.t), args...)
		cmd.Stderr = &h.log
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		testutil.Must(s.t, errors.Join(inErr, outErr, cmd.Start()))
		c := &client{host: h, in: in, out: json.NewDecoder(out), cmd: cmd}
		s.clients = append(s.clients, c)
		s.t.Cleanup(background.Go(ctx, func(ctx context.Context) {
			for n := 0; backoff.Sleep(ctx, commitInterval) == nil; n++ {
				s.write(c, fmt.Sprintf("%s-%s-%d", s.databases[0], h.name, n))
			}
			_ = cmd.Wait() // reports the kill
		}))
	}
}

func (c *client) ask(request string) (r reply, err error) {
	defer time.AfterFunc(timeout, func() { _ = c.cmd.Process.Kill() }).Stop()
	if _, err = fmt.Fprintln(c.in, request); err == nil {
		err = c.out.Decode(&r)
	}
	if r.Error != "" {
		err = errors.New(r.Error)
	}
	return r, err
}

func (l *ledger) write(c *client, key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.paused.Load() {
		return
	}
	began := time.Now()
	r, err := c.ask("commit " + key)
	if c.failure = err; err != nil {
		l.failure.Store(&err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	tids := slices.Sorted(maps.Values(r.TIDs))
	l.commits = append(l.commits, commit{key, tids[0], tids[len(tids)-1], began, time.Now()})
	c.committed, l.current[key] = began, true
}

// pause ends the clients' commits. They keep their connections and caches.
func (l *ledger) pause() (resume func()) {
	was := l.paused.Swap(true)
	for _, c := range l.clients {
		_ = c.committedSince(time.Time{}) // waits for its request
	}
	return func() { l.paused.Store(was) }
}

func (c *client) committedSince(since time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.committed.Before(since) {
		return fmt.Errorf("the client of %s does not commit: %v", c.host.name, c.failure)
	}
	return nil
}

func (s *site) servedClients() []*client {
	return filter(s.clients, func(c *client) bool { return c.host.running() })
}

// awaitCommits waits for a new commit through each running host.
func (s *site) awaitCommits() {
	s.t.Helper()
	s.paused.Store(false)
	since := time.Now()
	for _, c := range s.servedClients() {
		s.await("a commit", func() error { return c.committedSince(since) })
	}
}

func latest(commits []commit) commit {
	return slices.MaxFunc(commits, func(a, b commit) int { return cmp.Compare(a.last, b.last) })
}

// awaitBackup pauses the clients, and waits until the archives have their last commit, which it returns.
func (s *site) awaitBackup() commit {
	s.t.Helper()
	s.awaitCommits()
	s.pause()
	last := latest(s.commits)
	s.await("a second without commits, whose consistent point is kept", func() error {
		if time.Since(last.ended) < 1200*time.Millisecond {
			return errors.New("it has not passed")
		}
		return nil
	})
	for _, db := range s.databases {
		s.awaitArchived(db, last)
	}
	return last
}

func (s *site) awaitArchived(db string, last commit) {
	s.t.Helper()
	s.await("the backup of "+db, func() error {
		out, err := s.elsewhere("log", s.archive(db))
		if !strings.Contains(string(out), last.key) {
			return fmt.Errorf("%s is missing: %v: %s", last.key, err, out)
		}
		return nil
	})
}

// mark returns an archived moment and its state, after the clients have committed more.
func (s *site) mark() (at string, state keys) {
	s.t.Helper()
	at = s.awaitBackup().last.String()
	state = maps.Clone(s.current)
	s.awaitCommits()
	return at, state
}

// lose kills hosts while the backup of the catalog lags. It returns the state that both archives have.
func (s *site) lose(hosts ...*host) (archived keys, lost time.Time) {
	s.awaitBackup()
	archived = maps.Clone(s.current)
	s.denyArchive("catalog", true)
	s.awaitCommits()
	s.pause()
	s.awaitArchived("main", latest(s.commits))
	s.awaitCommits()
	kill(hosts...)
	s.denyArchive("catalog", false)
	return archived, time.Now()
}

// read returns the acknowledged commits that the site serves. Every database must have each, with its blob,
// for a new client and in the caches of the running ones. The clients must be paused.
func (s *site) read() (served keys) {
	s.t.Helper()
	for _, c := range s.servedClients() {
		for _, request := range []string{"fetch", "read"} {
			var r reply
			s.await(request+" through "+c.host.name, func() (err error) {
				r, err = c.ask(request)
				return err
			})
			for _, db := range s.databases {
				got := keys{}
				for _, v := range filter(s.commits, func(v commit) bool { return r.Keys[db][v.key] }) {
					got[v.key] = true
				}
				if served == nil {
					served = got
				}
				s.compare(fmt.Sprintf("%s of %s through %s, compared with the first", request, db, c.host.name), got, served)
			}
		}
	}
	return served
}

func (k keys) without(other keys) []string {
	return filter(slices.Sorted(maps.Keys(k)), func(key string) bool { return !other[key] })
}

func (s *site) compare(what string, got, want keys) {
	s.t.Helper()
	if !maps.Equal(got, want) {
		s.t.Fatalf("%s: missing %v, unexpected %v", what, want.without(got), got.without(want))
	}
}

// isUnchanged reports whether the site commits, and has neither lost nor regained a commit.
func (s *site) isUnchanged() bool {
	s.t.Helper()
	s.awaitCommits()
	defer s.pause()()
	return maps.Equal(s.read(), s.current)
}

func (s *site) expectUnchanged() {
	s.t.Helper()
	s.awaitCommits()
	defer s.pause()()
	s.compare("the site has changed", s.read(), s.current)
	s.checkOwners()
}

// expect checks that the site has returned to a state between since and now, and commits again. A commit of that
// period may precede the return or follow it. It returns the state that was given up.
func (s *site) expect(state keys, since time.Time) (old keys) {
	s.t.Helper()
	now := time.Now()
	s.awaitCommits()
	defer s.pause()()
	served, want, old := s.read(), maps.Clone(state), s.current
	for _, c := range s.commits {
		if c.began.After(now) || c.ended.After(since) && served[c.key] {
			want[c.key] = true
			delete(old, c.key)
		}
	}
	s.compare("the restored state", served, want)
	s.checkOwners()
	s.checkBackups()
	s.current = served
	return old
}

// restoreAndReturn runs a command that must lead to a state, and then the way back that it prints.
func (h *host) restoreAndReturn(line string, state keys) {
	h.t.Helper()
	since := time.Now()
	back := h.wayBack(h.run(line))
	old := h.expect(state, since)
	h.awaitHealthy()
	since = time.Now()
	h.run(back)
	h.expect(old, since)
	h.awaitHealthy()
	h.awaitBackup()
}
