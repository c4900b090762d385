package remote_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// cuts is a member of which the first of three transactions is to stay.
type cuts struct {
	t       *testing.T
	member  *storagetest.FaultyStorage // what the host has
	lender  *remote.Exporter
	address string
	tids    []raidstorage.TID
}

func newCuts(t *testing.T) *cuts {
	t.Helper()
	c := &cuts{t: t}
	db := memstorage.New("a")
	for i := range 3 {
		tid, err := mirrortest.Commit(db, raidstorage.OID(i), "data")
		if err != nil {
			t.Fatal(err)
		}
		c.tids = append(c.tids, tid)
	}
	c.member = storagetest.Faulty(db)
	c.lender = lender(t, func(context.Context) (raidstorage.Storage, error) { return c.member, nil })
	c.address = port(t, nil, map[string]*remote.Exporter{"main/a": c.lender})
	return c
}

func (c *cuts) cut(ctx context.Context, s raidstorage.Storage) error {
	c.t.Helper()
	truncater, err := raidstorage.Can[raidstorage.Truncater](s)
	if err != nil {
		c.t.Fatal(err)
	}
	return truncater.TruncateAfter(ctx, c.tids[0], c.tids[2])
}

// want tells how many transactions the member has.
func (c *cuts) want(s raidstorage.Storage, n int) {
	c.t.Helper()
	if log, err := storagetest.Log(c.t.Context(), s); err != nil || len(log) != n {
		c.t.Errorf("there are %d transactions, want %d: %v", len(log), n, err)
	}
}

// TestALateCutIsRefused, if there is a later term, or the leader has borrowed the member anew.
func TestALateCutIsRefused(t *testing.T) {
	t.Parallel()
	c := newCuts(t)
	old := borrow(t, borrowing(t, c.address, 1))
	next := lend(t, c.lender, 2)
	mirrortest.WantErr[*raidstorage.DeposedError](t, "a cut of the term before", c.cut(t.Context(), old))
	c.want(next, 3)
	if err := next.Close(); err != nil {
		t.Error(err)
	}
}

// TestACutThatIsGivenUp has ended when its caller goes on.
func TestACutThatIsGivenUp(t *testing.T) {
	t.Parallel()
	c := newCuts(t)
	c.member.Inject(storagetest.Fault{Call: storagetest.CallTruncate, Kind: storagetest.Hang})
	s := borrow(t, borrowing(t, c.address, 1))
	ctx, cancel := context.WithCancel(t.Context())
	given := make(chan error, 1)
	go func() { given <- c.cut(ctx, s) }()
	if err := c.member.WaitFor(t.Context(), storagetest.CallTruncate, 1); err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := <-given; !errors.Is(err, context.Canceled) {
		t.Errorf("the cut that was given up returned %v", err)
	}
	c.member.Release()
	c.want(s, 3)
}

// TestACutWithoutAnAnswer: nobody knows what was cut off, so the storage refuses all that comes.
func TestACutWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	c := newCuts(t)
	var link muted
	o := borrowing(t, port(t, link.wrap, map[string]*remote.Exporter{"main/a": c.lender}), 1)
	o.Silence = 1500 * time.Millisecond
	s := borrow(t, o)
	c.member.Inject(storagetest.Fault{Call: storagetest.CallTruncate, Kind: storagetest.Observe, Hook: func() { link.mute.Store(true) }})
	if err := c.cut(t.Context(), s); !os.IsTimeout(unwrapped(err)) {
		t.Errorf("a cut without an answer returned %v", err)
	}
	if _, err := s.LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
		t.Errorf("the storage is still used: %v", err)
	}
	c.want(lend(t, c.lender, 2), 1)
}

// rubbish is a member with much garbage.
type rubbish struct {
	*memstorage.Storage
	garbage []raidstorage.OID
	packed  chan []raidstorage.OID
}

// FindGarbage implements raidstorage.GarbageFinder.
func (r rubbish) FindGarbage(ctx context.Context, _ raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return r.garbage, decide(ctx)
}

// Pack implements raidstorage.Packer.
func (r rubbish) Pack(_ context.Context, opts raidstorage.PackOptions) error {
	r.packed <- opts.Garbage
	return nil
}

// TestALotOfGarbage goes both ways, and is decided by the leader.
func TestALotOfGarbage(t *testing.T) {
	t.Parallel()
	r := rubbish{Storage: memstorage.New("a"), packed: make(chan []raidstorage.OID, 1)}
	for oid := raidstorage.OID(1); len(r.garbage) < 1_000_000; oid += 1 + oid%1000 {
		r.garbage = append(r.garbage, oid)
	}
	r.garbage = append(r.garbage, 1<<63, 1<<64-1)
	l := lender(t, func(context.Context) (raidstorage.Storage, error) { return r, nil })
	s := borrow(t, borrowing(t, port(t, nil, map[string]*remote.Exporter{"main/a": l}), 1)).(raidstorage.GarbageFinder)
	no := errors.New("not now")
	if _, err := s.FindGarbage(t.Context(), 1, func(context.Context) error { return no }); !errors.Is(err, no) {
		t.Errorf("the leader has not decided, and gets %v", err)
	}
	found, err := s.FindGarbage(t.Context(), 1, func(context.Context) error { return nil })
	if err != nil || !slices.Equal(found, r.garbage) {
		t.Errorf("%d objects are found, want %d: %v", len(found), len(r.garbage), err)
	}
	if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: 1, Decided: true, Garbage: found}); err != nil {
		t.Fatal(err)
	}
	if got := <-r.packed; !slices.Equal(got, r.garbage) {
		t.Errorf("%d objects are to be dropped, want %d", len(got), len(r.garbage))
	}
}

// TestWhatIsOfferedBesideZEO is what the member can do: a ZEO server's log cannot be cut.
func TestWhatIsOfferedBesideZEO(t *testing.T) {
	t.Parallel()
	db := memstorage.New("a")
	for name, open := range map[string]opener{"memory": inMemory(db), "server": byZEO(t, db)} {
		s := borrow(t, borrowing(t, port(t, nil, map[string]*remote.Exporter{"main/a": lender(t, open)}), 1))
		want := remoteCapabilities
		if name == "memory" {
			want |= besideZEO
		}
		if got := storagetest.CapabilitiesOf(s); got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}

// TestCallsThatAPortRefuses: it answers, or ends the connection.
func TestCallsThatAPortRefuses(t *testing.T) {
	t.Parallel()
	c := newCuts(t)
	says := func(line string) (net.Conn, string) {
		t.Helper()
		nc, err := net.Dial("tcp", c.address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { nc.Close() })
		if _, err := io.WriteString(nc, line+"\n"); err != nil {
			t.Fatal(err)
		}
		var answer []byte
		for one := make([]byte, 1); one[0] != '\n'; answer = append(answer, one...) { // what follows is ZEO's
			if _, err := io.ReadFull(nc, one); err != nil {
				t.Fatal(err)
			}
		}
		return nc, strings.TrimSpace(string(answer))
	}
	_, offer := says("term 1 one main/a")
	words := strings.Fields(offer)
	if len(words) < 3 || words[0] != "ok" || !slices.Contains(words[2:], "Truncater") {
		t.Fatalf("the port offers %q", offer)
	}
	const over = "failed the backend session has been closed"
	for line, want := range map[string]string{
		"term 1 one main/a use=another":     over,
		"term 2 one main/a use=" + words[1]: over, // that term has not borrowed it
		"term 1 one main/a use=" + words[1]: "ok",
	} {
		if _, answer := says(line); answer != want {
			t.Errorf("%q is answered with %q, want %q", line, answer, want)
		}
	}
	for said, want := range map[string]string{
		`{"say":"dance"}`: `{"say":"done","error":{"text":"unknown call \"dance\": the hosts have different versions"}}`,
		`{"say":"truncate","with":"all"}`: `{"say":"done","error":{"type":"InvalidError","text":"truncate: cannot decode the payload: the hosts have different versions",` +
			`"with":{"Op":"truncate","Reason":"cannot decode the payload: the hosts have different versions"}}}`,
		"GET / HTTP/1.1":             "",
		strings.Repeat("x", 100_000): "",
	} {
		nc, _ := says("term 1 one main/a use=" + words[1])
		_, _ = io.WriteString(nc, said+"\n") // it may not read all
		if answer, _ := bufio.NewReader(nc).ReadString('\n'); strings.TrimSpace(answer) != want {
			t.Errorf("%.40q is answered with %q, want %q", said, answer, want)
		}
	}
	c.want(c.member, 3)
}

func TestTheLeaderSeesTheDiskUsageOfAnotherHost(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	open := func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{})
	}
	s := borrow(t, borrowing(t, port(t, nil, map[string]*remote.Exporter{"main/a": lender(t, open)}), 1))
	disk, err := raidstorage.Can[raidstorage.RoomTeller](s)
	if err != nil {
		t.Fatal(err)
	}
	if room, err := disk.Room(t.Context(), false); err != nil || room.Disk <= 0 || room.Free < 0 || filepath.Base(room.Path) != "Data.fs" {
		t.Errorf("disk usage is %+v, %v", room, err)
	}
}
