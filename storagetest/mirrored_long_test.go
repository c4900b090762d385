//go:build long

package storagetest_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestBackendsCanBeMirrored(t *testing.T) {
	t.Parallel()
	for name, backend := range map[string]newBackend{
		"file":         fileBackend,
		"no options":   basicBackend,
		"ZEO server":   zeoBackend,
		"mirror":       mirrorBackend,
		"memory":       func(testing.TB, string) storage.Backend { return memstorage.Backend("memory") },
		"masked blobs": wrappedFile(func(f storage.Forwarder) storage.Storage { return repairable{masked{f}} }),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storagetest.RunMirrored(t, backend)
		})
	}
}

// basicBackend keeps its data when it is closed, and has no optional interface.
func basicBackend(testing.TB, string) storage.Backend {
	memory := memstorage.New("basic")
	return storage.Backend{Open: func(context.Context) (storage.Storage, error) {
		return struct{ storage.Storage }{memory.Another("basic")}, nil
	}}
}

// zeoBackend serves a storage in memory.
func zeoBackend(t testing.TB, _ string) storage.Backend {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("served")}})
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error)
	go func() { served <- server.Serve(listener) }()
	t.Cleanup(func() {
		if err := errors.Join(server.Shutdown(context.Background()), <-served); err != nil {
			t.Error(err)
		}
	})
	return zeoclient.Backend("zeo", zeoclient.Options{Addresses: []string{listener.Addr().String()}, TempDir: t.TempDir()})
}

// mirrorBackend is a mirror of two storages in memory.
func mirrorBackend(testing.TB, string) storage.Backend {
	cfg := raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{memstorage.Backend("one"), memstorage.Backend("two")}}
	return storage.Backend{Open: func(ctx context.Context) (storage.Storage, error) { return raidstorage.Open(ctx, cfg) }}
}

func TestMirroredSuiteNamesTheFaultyMethod(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, fault, method string
		wrap                func(storage.Forwarder) storage.Storage
	}{
		{"repairs bypass the mask", "lost blob", "StageBlob", func(f storage.Forwarder) storage.Storage { return masked{f} }},
		{"no repairs", "lost blob", "StageBlob", func(f storage.Forwarder) storage.Storage { return unrepairable{f} }},
		{"plain blobs are readable too", "lost blob", "StageBlob", func(f storage.Forwarder) storage.Storage { return lenient{masked{f}} }},
		{"resyncs bypass the mask", "outage", "Restore", func(f storage.Forwarder) storage.Storage { return rawRestore{masked{f}} }},
		{"the log is masked", "outage", "Iterate", func(f storage.Forwarder) storage.Storage { return rawLog{masked{f}} }},
		{"Close loses a commit", "restart", "reopened", func(f storage.Forwarder) storage.Storage { return forgetful{f} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cases, _ := storagetest.MirroredCases(t, wrappedFile(c.wrap))
			failures := runCase(t, cases[slices.IndexFunc(cases, func(o storagetest.Case) bool { return o.Subject == c.fault })])
			if !strings.Contains(strings.Join(failures, "\n"), c.method) {
				t.Errorf("the suite reports %q, want a failure that names %s", failures, c.method)
			}
		})
	}
}

func TestMirroredSuiteNoticesThatLostFilesAreIgnored(t *testing.T) {
	t.Parallel()
	cases, untested := storagetest.MirroredCases(t, func(t testing.TB, dir string) storage.Backend {
		b := wrappedFile(func(f storage.Forwarder) storage.Storage { return unchecked{f} })(t, dir)
		open := b.Open
		b.Open = func(ctx context.Context) (storage.Storage, error) {
			return open(opening.ForMirror(ctx, false, func() {}))
		}
		return b
	})
	if len(untested) > 0 {
		t.Errorf("a file with blobs is not tested for %q", untested)
	}
	for name, want := range map[string]string{"before Open": "MustExist", "before Check": "Check succeeds"} {
		failures := runCase(t, cases[slices.IndexFunc(cases, func(c storagetest.Case) bool { return c.Name == name })])
		if !strings.Contains(strings.Join(failures, "\n"), want) {
			t.Errorf("%s: the suite reports %q, want a failure with %q", name, failures, want)
		}
	}
}

type unchecked struct{ storage.Forwarder }

func (unchecked) Check(context.Context) error { return nil }

func TestMirroredSuiteListsTheFaultsThatItCannotInject(t *testing.T) {
	t.Parallel()
	cases, untested := storagetest.MirroredCases(t, basicBackend)
	var tested []string
	for _, c := range cases {
		tested = append(tested, c.Subject)
	}
	want := []string{"outage", "outage", "lost reply", "lost reply", "restart", "restart", "flipped bit in a record"}
	if !slices.Equal(tested, want) {
		t.Errorf("the subtests are %q, want %q", tested, want)
	}
	if len(untested) != 9 || untested[0] != "missed pack on the tested backend, which needs storage.Packer" {
		t.Errorf("the untested faults are %q", untested)
	}
}

// repairable completes masked.
type repairable struct{ masked }

func (m repairable) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	stored, err := io.ReadAll(maskedBlob{Reader: blob})
	if err != nil {
		return nil, err
	}
	if sum, err := storage.SumBlob(ctx, maskedBlob{Reader: bytes.NewReader(stored)}); err != nil || sum != good {
		return nil, &storage.InvalidError{Op: "stage blob", Reason: "the blob does not match its sum"}
	}
	sum, err := storage.SumBlob(ctx, bytes.NewReader(stored))
	if err != nil {
		return nil, err
	}
	return m.Forwarder.StageBlob(ctx, oid, tid, sum, bytes.NewReader(stored))
}

type unrepairable struct{ storage.Forwarder }

func (u unrepairable) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.Mender]() && u.Forwarder.Supports(capability)
}

// lenient is a masked that returns a file of plain text as it is, as during a conversion.
type lenient struct{ masked }

func (l lenient) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	blob, err := l.Forwarder.OpenBlob(ctx, oid, tid)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	stored, err := io.ReadAll(blob)
	if err != nil || stored[0] < 0x80 {
		return io.NopCloser(bytes.NewReader(stored)), err
	}
	return io.NopCloser(maskedBlob{Reader: bytes.NewReader(stored)}), nil
}

type rawRestore struct{ masked }

func (r rawRestore) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := r.Inner.Begin(ctx, meta)
	return rawRestoreTxn{maskedTxn{storage.TxnForwarder{Inner: txn}}}, err
}

type rawRestoreTxn struct{ maskedTxn }

func (t rawRestoreTxn) Restore(ctx context.Context, r storage.Record) error {
	return t.Inner.Restore(ctx, r)
}

type rawLog struct{ masked }

func (r rawLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return r.Inner.Iterate(ctx, from, through)
}

type forgetful struct{ storage.Forwarder }

func (f forgetful) Close() error {
	if log, _ := storagetest.Log(context.Background(), f); len(log) > 1 {
		_ = f.TruncateAfter(context.Background(), log[len(log)-2].TID, log[len(log)-1].TID)
	}
	return f.Inner.Close()
}
