package zeoserver_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// leadershipCheck simulates the check of whether a server is still the leader.
type leadershipCheck struct {
	mu      sync.Mutex // guards the fields below
	err     error
	answers chan struct{} // if not nil, checks block until it is closed
	asked   int           // checks that may block, since set
	looked  int           // checks that must not block, since set
}

func (l *leadershipCheck) fresh(ctx context.Context) error {
	l.mu.Lock()
	answers := l.answers
	if ctx.Err() == nil {
		l.asked++
	} else {
		l.looked++
	}
	l.mu.Unlock()
	if answers != nil {
		select {
		case <-answers:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

func (l *leadershipCheck) set(err error, answers chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err, l.answers, l.asked, l.looked = err, answers, 0, 0
}

// waits returns after n blocking checks since set.
func (l *leadershipCheck) waits(t *testing.T, srv *server, n int) {
	t.Helper()
	srv.until(t, "a question whether it is the right server", func(zeoserver.Status) bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.asked >= n
	})
}

var errFenced = errors.New("two leads")

// latestStateCalls are the calls that return the latest state.
var latestStateCalls = map[string][]zeowire.Value{"ping": nil, "lastTransaction": nil, "getInvalidations": {tid(0)}}

func TestUnconfirmedLeaderDoesNotReportTheLatestState(t *testing.T) {
	t.Parallel()
	for question, args := range latestStateCalls {
		var l leadershipCheck
		srv := serve(t, zeoserver.Config{Fresh: l.fresh})
		c, other := srv.connect(t), srv.connect(t)
		c.commit(write{1, 0, "x"})
		c.must(question, args...)
		l.set(errFenced, nil)
		if got, _, _ := c.load(1, storage.MaxTID); got != "x" {
			t.Errorf("loaded %q", got)
		}
		c.begin(question, args...)
		c.closed()
		for _, m := range c.async {
			if m.IsReply() {
				t.Errorf("%s is answered with %v", question, m)
			}
		}
		srv.logged(t, "this server may no longer be the leader: two leads")
		l.set(nil, nil)
		other.must(question, args...)
	}
}

func TestPendingLeadershipCheckDelaysNoOtherCall(t *testing.T) {
	t.Parallel()
	for question, args := range latestStateCalls {
		var l leadershipCheck
		srv := serve(t, zeoserver.Config{Fresh: l.fresh})
		c := srv.connect(t)
		first := c.commit(write{1, 0, "x"})
		answers := make(chan struct{})
		l.set(nil, answers)
		id := c.begin(question, args...)
		l.waits(t, srv, 1)
		if got := c.commit(write{1, first, "y"}); got <= first {
			t.Errorf("committed %v after %v", got, first)
		}
		if got, _, _ := c.load(1, storage.MaxTID); got != "y" {
			t.Errorf("loaded %q", got)
		}
		close(answers)
		if _, e := c.wait(id); e != nil {
			t.Errorf("%s: %v", question, e)
		}
	}
}

func TestReplyIncludesCommitsMadeDuringTheLeadershipCheck(t *testing.T) {
	t.Parallel()
	var l leadershipCheck
	srv := serve(t, zeoserver.Config{Fresh: l.fresh})
	c, other := srv.connect(t), srv.connect(t)
	answers := make(chan struct{})
	l.set(nil, answers)
	id := c.begin("lastTransaction")
	l.waits(t, srv, 1)
	last := other.commit(write{1, 0, "x"})
	close(answers)
	if v, _ := c.wait(id); !v.Equal(zeowire.TID(last)) {
		t.Errorf("the last transaction is %v, want %v", v, last)
	}
}

// A ZEO client that is accepted and then refused does not reconnect.
func TestGreetingWaitsForTheLeadershipCheck(t *testing.T) {
	t.Parallel()
	l := leadershipCheck{err: errFenced}
	srv := serve(t, zeoserver.Config{Fresh: l.fresh, HandshakeTimeout: eventTimeout})
	nc := rawDial(t, srv)
	l.waits(t, srv, 3)

	// A status probe is still answered.
	probe := rawDial(t, srv)
	writeFrame(t, probe, zeowire.RUOK())
	frames := zeowire.NewFrameReader(bufio.NewReader(probe), 0)
	for _, want := range []string{"a greeting", "the status"} {
		body, err := frames.Next()
		if err != nil {
			t.Fatalf("no %s: %v", want, err)
		}
		if want == "the status" && !json.Valid(body) {
			t.Errorf("the status is %q", body)
		}
	}

	l.set(nil, nil)
	c := shakeHands(t, nc, zeowire.Pickle)
	c.must("register", text("1"), zeowire.Bool(false))
	c.commit(write{1, 0, "x"})
}

func TestUnconfirmedLeaderRefusesRegistration(t *testing.T) {
	t.Parallel()
	var l leadershipCheck
	srv := serve(t, zeoserver.Config{Fresh: l.fresh})
	c := srv.dial(t, zeowire.Pickle)
	l.set(errFenced, nil)
	c.begin("register", text("1"), zeowire.Bool(false))
	if m, err := c.receive(); err == nil {
		t.Errorf("the unconfirmed leader answered the registration with %v", m)
	}
}

func TestCloseDisconnectsClientsThatAwaitAGreeting(t *testing.T) {
	t.Parallel()
	l := leadershipCheck{answers: make(chan struct{})}
	srv := serve(t, zeoserver.Config{Fresh: l.fresh})
	nc := rawDial(t, srv)
	l.waits(t, srv, 1)
	if err := srv.Close(); err != nil {
		t.Fatal(err)
	}
	if n, err := nc.Read(make([]byte, 1)); n > 0 || err == nil {
		t.Errorf("read %d bytes, %v", n, err)
	}
}

// failing is a storage whose loads and commits fail.
type failing struct {
	storage.Storage
	err error
}

func (s failing) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	return storage.Revision{}, s.err
}

func (s failing) Begin(context.Context, storage.Meta) (storage.Txn, error) { return nil, s.err }

// ZEO's client retries after a disconnect, but treats an error as final.
func TestFencedServerDisconnectsClientsInsteadOfReturningErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			err, fresh error
			again      bool // the server turns out to be still the leader
			answers    bool
		}{
			"a backend reports that the leader is fenced": {err: &storage.BackendError{Backend: "a", Op: "load", Err: &storage.DeposedError{Term: 1, Newest: 2}}},
			"a fenced leader has lost its backends":       {err: &storage.UnavailableError{Need: 1}, fresh: errFenced},
			"leadership was briefly unconfirmed":          {err: &storage.UnavailableError{Need: 1}, fresh: errFenced, again: true, answers: true},
			"the leader has no backend":                   {err: &storage.UnavailableError{Need: 1}, answers: true},
		} {
			var l leadershipCheck
			srv := serveOnPipes(t, zeoserver.Config{Fresh: l.fresh, HandshakeTimeout: 2 * time.Second, Storages: map[string]storage.Storage{"1": failing{memstorage.New("mem"), c.err}}})
			loads, commits := srv.connect(t), srv.connect(t)
			l.set(c.fresh, nil)
			load := loads.begin("loadBefore", oid(1), tid(storage.MaxTID))
			commits.stage(1, write{1, 0, "x"})
			vote := commits.begin("vote", number(1))
			if c.again {
				srv.until(t, "both calls to have failed", func(zeoserver.Status) bool {
					l.mu.Lock()
					defer l.mu.Unlock()
					return l.looked >= 2
				})
				l.set(nil, nil)
			}
			if c.answers {
				for client, id := range map[*client]zeowire.ID{loads: load, commits: vote} {
					if _, e := client.wait(id); e == nil || e.Class != zeowire.ClassStorage {
						t.Errorf("%s: %v", name, e)
					}
				}
				continue
			}
			for _, client := range []*client{loads, commits} {
				client.closed()
				if slices.ContainsFunc(client.async, zeowire.Message.IsReply) {
					t.Errorf("%s: it is answered with %v", name, client.async)
				}
			}
		}
	})
}

// A client that was disconnected at once would reconnect too early.
func TestFencedFinishKeepsTheConnectionUntilTheServerCloses(t *testing.T) {
	t.Parallel()
	prepared, voted := audited{inMemory(t), new(atomic.Pointer[error]), true}, storagetest.Faulty(memstorage.New("mem"))
	for _, s := range []storage.Storage{prepared, voted} {
		var l leadershipCheck
		srv := serve(t, zeoserver.Config{Fresh: l.fresh, HandshakeTimeout: time.Hour, Storages: map[string]storage.Storage{"1": s}})
		c := srv.connect(t)
		c.commit(write{1, 0, "x"})
		c.stage(5, write{2, 0, "y"})
		c.must("vote", number(5))
		says := "cannot commit a prepared transaction"
		if s == storage.Storage(voted) {
			says = "commit outcome is unknown"
			voted.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Fail, Err: &storage.DeposedError{Term: 1, Newest: 2}})
		}
		prepared.err.Store(new(error(&storage.DeposedError{Term: 1, Newest: 2})))
		l.set(errFenced, nil)
		c.begin("tpc_finish", number(5))
		srv.logged(t, says)
		if got, _, _ := c.load(1, storage.MaxTID); got != "x" { // the connection is still open
			t.Errorf("loaded %q", got)
		}
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
		c.closed()
	}
}
