package logcopy_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

var errInjected = errors.New("injected")

// target is a storage that records the calls of a Writer.
type target struct {
	storage.Storage
	sends bool             // its transactions are FinishSenders
	fail  map[string]error // by call
	last  storage.TID
	calls []string
}

func (s *target) call(format string, args ...any) error {
	call := fmt.Sprintf(format, args...)
	s.calls = append(s.calls, call)
	return s.fail[call]
}

func (s *target) Name() string { return "target" }

func (s *target) Begin(_ context.Context, meta storage.Meta) (storage.Txn, error) {
	t := &txn{s: s, meta: meta}
	if s.sends {
		return sender{t}, nil
	}
	return t, nil
}

type flusher struct{ *target }

func (s flusher) Flush(context.Context) error { return s.call("flush") }

type txn struct {
	storage.Txn
	s    *target
	meta storage.Meta
}

func (t *txn) Restore(ctx context.Context, rec storage.Record) error {
	if rec.OpenBlob == nil {
		return t.s.call("restore")
	}
	blob, err := rec.OpenBlob(ctx)
	if err != nil {
		return err
	}
	defer blob.Close()
	data, err := io.ReadAll(blob)
	return errors.Join(err, t.s.call("restore %s", data))
}

func (t *txn) Vote(context.Context) (storage.Vote, error) {
	return storage.Vote{Last: t.s.last}, t.s.call("vote %d", uint64(t.meta.TID))
}

func (t *txn) Finish(context.Context) (storage.TID, error) {
	t.s.last = t.meta.TID
	if t.meta.Deferred {
		return t.meta.TID, t.s.call("deferred finish")
	}
	return t.meta.TID, t.s.call("finish")
}

func (t *txn) Abort(context.Context) error { return t.s.call("abort") }

type sender struct{ *txn }

func (t sender) SendFinish(context.Context) (func(context.Context) error, error) {
	t.s.last = t.meta.TID
	return func(context.Context) error { return t.s.call("wait %d", uint64(t.meta.TID)) }, t.s.call("send")
}

// transaction sets Deferred, which a Writer must override.
func transaction(tid storage.TID, records ...storage.Record) *storage.Transaction {
	return &storage.Transaction{Meta: storage.Meta{TID: tid, Deferred: true}, Records: func(yield func(storage.Record, error) bool) {
		for _, rec := range records {
			if !yield(rec, nil) {
				return
			}
		}
	}}
}

func blobRecord(content string, err error) storage.Record {
	return storage.Record{Data: []byte("data"), OpenBlob: func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader(content)), err
	}}
}

func (s *target) want(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(s.calls, ", "); got != want {
		t.Errorf("calls:\n got %s\nwant %s", got, want)
	}
}

func TestTransactionsArePendingUntilDurable(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		sends, flushes, deferSync bool
		pending                   int // after two transactions
		calls                     string
	}{
		"no Flusher":     {false, false, true, 0, "vote 1, finish, vote 2, finish"},
		"not deferred":   {false, true, false, 0, "vote 1, finish, vote 2, finish"},
		"deferred":       {false, true, true, 2, "vote 1, deferred finish, vote 2, deferred finish, flush"},
		"sent":           {true, false, true, 1, "vote 1, send, vote 2, send, wait 1, wait 2"},
		"sent, deferred": {true, true, true, 2, "vote 1, send, vote 2, send, wait 1, wait 2, flush"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			s := &target{sends: test.sends}
			w := logcopy.NewWriter(s, test.deferSync)
			if test.flushes {
				w = logcopy.NewWriter(flusher{s}, test.deferSync)
			}
			for last := range storage.TID(2) {
				if _, err := w.Append(t.Context(), transaction(last+1), last); err != nil {
					t.Fatal(err)
				}
			}
			if w.Pending() != test.pending {
				t.Errorf("%d pending, want %d", w.Pending(), test.pending)
			}
			if err := w.Flush(t.Context()); err != nil || w.Pending() != 0 {
				t.Errorf("Flush: %v, with %d pending", err, w.Pending())
			}
			s.want(t, test.calls)
		})
	}
}

func TestFailedFinishIsNeverReportedAsDurable(t *testing.T) {
	t.Parallel()
	s := &target{sends: true, fail: map[string]error{"wait 1": errInjected}}
	w := logcopy.NewWriter(flusher{s}, true)
	if _, err := w.Append(t.Context(), transaction(1), 0); err != nil {
		t.Fatal(err)
	}
	_, second := w.Append(t.Context(), transaction(2), 1)
	_, third := w.Append(t.Context(), transaction(3), 2)
	for _, err := range []error{second, third, w.Flush(t.Context())} {
		if !errors.Is(err, errInjected) || w.Pending() == 0 {
			t.Errorf("got %v with %d pending, want the error of the first finish", err, w.Pending())
		}
	}
	s.want(t, "vote 1, send, vote 2, send, wait 1")
}

func TestFailedFlushLeavesTransactionsPending(t *testing.T) {
	t.Parallel()
	w := logcopy.NewWriter(flusher{&target{fail: map[string]error{"flush": errInjected}}}, true)
	if _, err := w.Append(t.Context(), transaction(1), 0); err != nil {
		t.Fatal(err)
	}
	if err := w.Flush(t.Context()); !errors.Is(err, errInjected) || w.Pending() != 1 {
		t.Errorf("got %v with %d pending", err, w.Pending())
	}
}

func TestAppendErrors(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		target      target
		text, calls string
	}{
		"another writer (rule V7)": {target{last: 5}, "another process is writing", "restore blob, vote 1, abort"},
		"no blob support": {target{fail: map[string]error{"restore blob": &storage.UnsupportedError{}}},
			"blob-dir", "restore blob, abort"},
		"tids step back": {target{fail: map[string]error{"vote 1": &storage.TIDOrderError{TID: 1}}},
			logcopy.StepsBackHint, "restore blob, vote 1"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := logcopy.NewWriter(&test.target, false).Append(t.Context(), transaction(1, blobRecord("blob", nil)), 0)
			if err == nil || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want an error with %q", err, test.text)
			}
			test.target.want(t, test.calls)
		})
	}
}

func TestAppendCanBeRepeatedAfterSourceError(t *testing.T) {
	t.Parallel()
	s := &target{sends: true}
	w := logcopy.NewWriter(s, false)
	broken := transaction(2)
	broken.Records = func(yield func(storage.Record, error) bool) { yield(storage.Record{}, errInjected) }
	_, first := w.Append(t.Context(), transaction(1), 0)
	if _, err := w.Append(t.Context(), broken, 1); !errors.Is(err, errInjected) {
		t.Errorf("got %v, want the error of the source", err)
	}
	_, second := w.Append(t.Context(), transaction(2), 1)
	if err := errors.Join(first, second, w.Flush(t.Context())); err != nil {
		t.Error(err)
	}
	s.want(t, "vote 1, send, abort, vote 2, send, wait 1, wait 2")
}

func TestRecordWithLostBlobIsCopiedWithoutIt(t *testing.T) {
	t.Parallel()
	s := new(target)
	if _, err := logcopy.NewWriter(s, false).Append(t.Context(), transaction(1, blobRecord("", &storage.NotFoundError{})), 0); err != nil {
		t.Error(err)
	}
	s.want(t, "restore, vote 1, finish")
}

func TestAppendWeighsAndReportsProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, progress := deadline.WithProgress(t.Context(), time.Minute)
		time.Sleep(time.Second)
		txn := transaction(1, blobRecord("blob!", nil), storage.Record{Data: []byte("repeated data"), DataTID: 1})
		txn.User = []byte("abc")
		const meta, records = 31 + 3, (42 + 4 + 5) + (42 + 8)
		if weight, err := logcopy.NewWriter(new(target), false).Append(ctx, txn, 0); err != nil || weight != meta+records {
			t.Errorf("got %d, %v, want a weight of %d", weight, err, meta+records)
		}
		if got, want := progress.Remaining(0), time.Minute+deadline.Allowance(2, records); got != want {
			t.Errorf("%v remain until the deadline, want %v", got, want)
		}
	})
}
