//go:build long

package filestorage_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// outcome describes the acceptable file contents after a fault.
type outcome struct {
	acknowledged string                // the state after the last successful call
	or           func(got string) bool // accepts the states that the failed call may have left
}

// workload commits, aborts and truncates until a call fails.
func workload(t *testing.T, s *filestorage.Storage) (outcome, error) {
	t.Helper()
	ctx := context.Background()
	out := outcome{acknowledged: mustDump(t, s)}
	neither := func(string) bool { return false }
	var first string
	for i := range 3 {
		tid := storage.TID(100 + i)
		out.or = neither
		txn, err := s.Begin(ctx, storage.Meta{TID: tid})
		if err != nil {
			return out, err
		}
		defer func() { _ = txn.Abort(ctx) }()
		if err := txn.Restore(ctx, storage.Record{OID: 1, TID: tid, Data: fmt.Append(nil, i)}); err != nil {
			return out, err
		}
		if _, err := txn.Vote(ctx); err != nil {
			return out, err
		}
		if i == 1 {
			if err := txn.Abort(ctx); err != nil {
				return out, err
			}
			continue
		}
		before := out.acknowledged
		out.or = func(got string) bool {
			return strings.Contains(got, "T "+tid.String()) && strings.Contains(got, firstLines(before))
		}
		if _, err := txn.Finish(ctx); err != nil {
			return out, err
		}
		out.acknowledged = mustDump(t, s)
		if i == 0 {
			first = out.acknowledged
		}
	}
	out.or = func(got string) bool { return got == first }
	if err := s.TruncateAfter(ctx, 100, 102); err != nil {
		return out, err
	}
	out = outcome{acknowledged: mustDump(t, s), or: neither}
	return out, s.Close()
}

// firstLines returns the transactions of a dump without the loads.
func firstLines(dump string) string {
	txns, _, _ := strings.Cut(dump, "L ")
	return txns
}

// Each write, truncation and sync fails in turn. Nothing that was acknowledged is
// lost, and the storage refuses to write until it is opened again.
func TestNoFaultLosesAnAcknowledgedTransaction(t *testing.T) {
	t.Parallel()
	broken := errors.New("broken disk")
	for _, short := range []bool{false, true} {
		for _, once := range []bool{false, true} {
			for n := int64(0); ; n++ {
				name := fmt.Sprintf("call %d, short %v, once %v", n, short, once)
				path := filepath.Join(t.TempDir(), "Data.fs")
				plan := &filestorage.FailingFile{At: n, Err: broken, Short: short, Once: once}
				s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File {
					plan.File = f
					return plan
				})
				var out outcome
				if err == nil {
					out, err = workload(t, s)
					wantBroken(t, name, s, err)
					_ = s.Close() // it repeats the fault
				}
				if !plan.Fired() {
					break
				}
				if !errors.Is(err, broken) {
					t.Errorf("%s: the workload returns %v", name, err)
				}
				r := openFor(t, path, filestorage.Options{})
				if got := mustDump(t, r); got != out.acknowledged && !out.or(got) {
					t.Errorf("%s: after reopening there is\n%s\nacknowledged was\n%s", name, got, out.acknowledged)
				}
				put(t, r, 50, "it goes on")
			}
		}
	}
}

// wantBroken checks that the storage refuses writes after a fault.
func wantBroken(t *testing.T, name string, s *filestorage.Storage, err error) {
	t.Helper()
	if err == nil {
		return
	}
	_, err = s.Begin(context.Background(), storage.Meta{})
	if errors.Is(err, storage.ErrClosed) {
		return
	}
	if refused := wantErr[*storage.ReadOnlyError](t, err); !strings.Contains(refused.Reason, "broken disk") {
		t.Errorf("%s: %v does not include the cause", name, refused)
	}
}
