package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// These fixtures give a mirror logs that it would never write itself. A script separates its transactions by commas.
// In "2p! 0=root>7 5=", transaction 2 is packed and has the damage mark, object 0 refers to 7, and 5 is deleted.

func scriptTID(n int) TID { return TID(n) << 40 }

// scriptedDisk is a backend in memory that announces no commits, and whose calls can be made to fail.
type scriptedDisk struct {
	*memstorage.Storage
	t *testing.T

	mu sync.Mutex
	diskBehavior
}

type diskBehavior struct {
	collectsItself bool                                   // like a ZEO server, it takes no list of garbage
	onTxn          func(from TID, txn *Transaction) error // may change or fail a step of an iteration
	hidesLog       bool
	searchErr      error
	packErr        error
	wasTruncated   bool
}

func newScriptedDisk(t *testing.T, name string) *scriptedDisk {
	return &scriptedDisk{Storage: memstorage.New(name), t: t}
}

func (d *scriptedDisk) set(change func(*diskBehavior)) diskBehavior {
	d.mu.Lock()
	defer d.mu.Unlock()
	change(&d.diskBehavior)
	return d.diskBehavior
}

func (d *scriptedDisk) get() diskBehavior { return d.set(func(*diskBehavior) {}) }

// failAt makes iterations fail at transaction n.
func (d *scriptedDisk) failAt(n int, err error) {
	d.set(func(b *diskBehavior) {
		b.onTxn = func(_ TID, txn *Transaction) error {
			if txn.TID == scriptTID(n) {
				return err
			}
			return nil
		}
	})
}

func (d *scriptedDisk) Supports(capability reflect.Type) bool {
	isHidden := capability == reflect.TypeFor[Notifier]() || capability == reflect.TypeFor[storage.GarbageFinder]() && d.get().collectsItself
	return !isHidden && reflect.TypeOf(d).Implements(capability)
}

func (d *scriptedDisk) Close() error { return nil }

func (d *scriptedDisk) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		for txn, err := range d.Storage.Iterate(ctx, from, through) {
			if onTxn := d.get().onTxn; onTxn != nil && err == nil {
				err = onTxn(from, txn)
			}
			if d.get().hidesLog || !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

func (d *scriptedDisk) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) ([]OID, error) {
	if err := d.get().searchErr; err != nil {
		return nil, err
	}
	return d.Storage.FindGarbage(ctx, through, decide)
}

func (d *scriptedDisk) Pack(ctx context.Context, opts PackOptions) error {
	if err := d.get().packErr; err != nil {
		return err
	}
	return d.Storage.Pack(ctx, opts)
}

func (d *scriptedDisk) TruncateAfter(ctx context.Context, tid, last TID) error {
	d.set(func(b *diskBehavior) { b.wasTruncated = true })
	return d.Storage.TruncateAfter(ctx, tid, last)
}

func (d *scriptedDisk) has(oid OID) bool {
	_, err := d.LoadBefore(d.t.Context(), oid, MaxTID)
	return err == nil
}

// write replaces the log.
func (d *scriptedDisk) write(script string) {
	ctx := d.t.Context()
	if last, _ := d.LastTID(ctx); last != 0 {
		mustScript(d.t, d.Storage.TruncateAfter(ctx, 0, last))
	}
	for line := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == ',' }) {
		words := strings.Fields(line)
		n, _ := strconv.Atoi(strings.TrimRight(words[0], "p!"))
		meta := Meta{TID: scriptTID(n)}
		if strings.Contains(words[0], "p") {
			meta.Status = StatusPacked
		}
		if strings.Contains(words[0], "!") {
			meta.Extension = checksum.MarkDamaged(uint64(meta.TID), nil)
		}
		txn, err := d.Begin(ctx, meta)
		mustScript(d.t, err)
		for _, word := range words[1:] {
			mustScript(d.t, txn.Restore(ctx, Record{OID: OID(word[0] - '0'), TID: meta.TID, Data: scriptPickle(word[2:])}))
		}
		_, err = txn.Vote(ctx)
		mustScript(d.t, err)
		_, err = txn.Finish(ctx)
		mustScript(d.t, err)
	}
}

func scriptPickle(text string) []byte {
	if text == "" {
		return nil
	}
	reference := ""
	if _, to, ok := strings.Cut(text, ">"); ok {
		oid := OID(to[0] - '0').Bytes()
		reference = "U\x08" + string(oid[:]) + "Q"
	}
	return []byte("cmodule\nClass\n.(" + reference + "V" + text + "\nt.")
}

func scriptText(pickle []byte) string {
	_, text, _ := strings.Cut(string(pickle), "V")
	return strings.TrimSuffix(text, "\nt.")
}

// scriptOf returns the script of a log. A failure ends it with the word error.
func scriptOf(log iter.Seq2[*Transaction, error]) string {
	var lines []string
	for txn, err := range log {
		if err != nil {
			return strings.Join(append(lines, "error"), ", ")
		}
		line := fmt.Sprint(uint64(txn.TID / scriptTID(1)))
		if txn.Status == StatusPacked {
			line += "p"
		}
		if compare.IsDamaged(txn) {
			line += "!"
		}
		for r, err := range txn.Records {
			if err != nil {
				return strings.Join(append(lines, line+" error"), ", ")
			}
			line += fmt.Sprintf(" %d=%s", uint64(r.OID), scriptText(r.Data))
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, ", ")
}

func mustScript(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var (
	errScriptedOutage = errors.New("connection reset")
	errScriptedSector = &CorruptError{Reason: "bad sector"}
)

// scriptedMirror is a mirror of the disks b1, b2 and so on. No time passes, so it runs no health checks.
type scriptedMirror struct {
	*Mirror
	t       *testing.T
	disks   []*scriptedDisk
	archive *scriptedDisk
}

// onScripts runs a subtest with one backend for each script. Clients have seen the transactions up to acknowledged.
func onScripts(t *testing.T, name string, acknowledged int, scripts []string, test func(*testing.T, *scriptedMirror)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			m := &scriptedMirror{t: t, archive: newScriptedDisk(t, "backup")}
			cfg := Config{Membership: new(MemoryRegister), AutoRecover: AutoRecoverOff, ReadPolicy: PrimaryFirst,
				Archives: func() []Archive { return []Archive{{Name: "backup", Iterate: m.archive.Iterate}} }}
			for i := range scripts {
				d := newScriptedDisk(t, fmt.Sprint("b", i+1))
				m.disks = append(m.disks, d)
				cfg.Backends = append(cfg.Backends, Backend{Name: d.Name(), Open: func(context.Context) (Storage, error) { return d, nil }})
			}
			var err error
			m.Mirror, err = Open(t.Context(), cfg)
			mustScript(t, err)
			defer m.Close()
			synctest.Wait()
			for i, script := range scripts {
				m.disks[i].write(script)
			}
			m.advance(scriptTID(acknowledged))
			test(t, m)
		})
	})
}

func (m *scriptedMirror) session(i int) *session {
	return m.backendNamed(m.disks[i].Name()).snapshot().session
}

func (m *scriptedMirror) editEntry(i int, edit func(*roster.Entry)) {
	mustScript(m.t, m.backendNamed(m.disks[i].Name()).updateEntry(m.t.Context(), "test", edit))
}

func (m *scriptedMirror) wantInSync(names string) {
	m.t.Helper()
	synctest.Wait()
	if got := strings.Join(m.Status().Membership.InSync, " "); got != names {
		m.t.Errorf("in sync are %s, want %s", got, names)
	}
}
