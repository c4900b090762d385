package storagetest_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOutageInSimulatedTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, TestOutage)
}

func TestFaultsSurviveAReopen(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]storagetest.Fault{
		"every call": {},
		"vote":       {Call: storagetest.CallVote},
		"finish":     {Call: storagetest.CallFinish},
		"hang":       {Call: storagetest.CallVote, Kind: storagetest.Hang},
		"hang hard":  {Call: storagetest.CallVote, Kind: storagetest.HangHard},
		"disconnect": {Call: storagetest.CallStore, Kind: storagetest.Disconnect, Times: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := storagetest.NewMirror(t, "a", "b")
				m.Backend("b").Inject(fault)
				storagetest.Commit(t, m, map[storage.OID]string{1: "data"})
				outage, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if err := m.WaitForBackend(outage, "b", raidstorage.StateInSync); !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("waiting for the faulty backend returned %v", err)
				}
				m.Heal("b")
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				if err := m.WaitFor(ctx, raidstorage.Optimal); err != nil {
					t.Fatal(err)
				}
				if rev, err := storage.Load(ctx, m.Backend("b"), 1); err != nil || string(rev.Data) != "data" {
					t.Errorf("backend b holds %q, %v", rev.Data, err)
				}
			})
		})
	}
}

func TestMirrorClosesWhileABackendHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := storagetest.NewMirror(t, "a", "b")
		settings := m.Settings()
		settings.Timeouts.Vote = time.Second
		if err := m.Change(t.Context(), settings); err != nil {
			t.Fatal(err)
		}
		m.Backend("b").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.HangHard})
		storagetest.Commit(t, m, map[storage.OID]string{1: "data"})
	})
}

func TestWaitErrorsDescribeTheState(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := storagetest.NewMirror(t, "a", "b")
		if err := m.Disable(t.Context(), "b", "new disk"); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for want, err := range map[string]error{
			"the mirror is degraded (b: ": m.WaitFor(ctx, raidstorage.Optimal),
			"backend b is disabled (":     m.WaitForBackend(ctx, "b", raidstorage.StateInSync),
		} {
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "new disk") {
				t.Errorf("got error %q, want %q with the reason", err, want)
			}
		}
		if _, ok := errors.AsType[*storage.InvalidError](m.WaitForBackend(t.Context(), "c", raidstorage.StateInSync)); !ok {
			t.Error("waiting for an unknown backend is not invalid")
		}
		time.AfterFunc(time.Minute, func() { m.Close() })
		if err := m.WaitFor(t.Context(), raidstorage.Optimal); !errors.Is(err, storage.ErrClosed) {
			t.Errorf("waiting for a mirror that closes returned %v", err)
		}
	})
}

func TestMirrorNeverReturnsCorruptedData(t *testing.T) {
	t.Parallel()
	for call, read := range map[storagetest.Call]func(context.Context, *storagetest.Mirror) (string, error){
		storagetest.CallLoad: func(ctx context.Context, m *storagetest.Mirror) (string, error) {
			rev, err := storage.Load(ctx, m, 1)
			return string(rev.Data), err
		},
		storagetest.CallOpenBlob: func(ctx context.Context, m *storagetest.Mirror) (string, error) {
			blob, err := m.OpenBlob(ctx, 1, m.Status().LastTID)
			if err != nil {
				return "", err
			}
			data, err := io.ReadAll(blob)
			return string(data), errors.Join(err, blob.Close())
		},
		storagetest.CallIterate: firstLogged,
		storagetest.CallNext:    firstLogged,
		storagetest.CallCurrentRecords: func(ctx context.Context, m *storagetest.Mirror) (string, error) {
			for r, err := range m.CurrentRecords(ctx, 0) {
				return string(r.Data), err
			}
			return "", nil
		},
	} {
		t.Run(string(call), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				m := storagetest.NewMirror(t, "a", "b")
				put := func(tx *storage.Tx) error { return tx.PutBlob(1, []byte("data"), strings.NewReader("data"), 4) }
				if _, err := storage.Transact(ctx, m, storage.Meta{}, put); err != nil {
					t.Fatal(err)
				}
				m.Backend("a").Inject(storagetest.Fault{Call: call, Kind: storagetest.Corrupt})
				for range 4 {
					if data, err := read(ctx, m); data != "data" || err != nil {
						t.Errorf("read %q, %v", data, err)
					}
				}
				if m.Backend("a").Fired() == 0 {
					t.Error("no read has met the fault")
				}
				m.Heal("a")
				if err := m.WaitFor(ctx, raidstorage.Optimal); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func firstLogged(ctx context.Context, m *storagetest.Mirror) (string, error) {
	log, err := storagetest.Log(ctx, m)
	if err != nil {
		return "", err
	}
	return log[0].Records[0].Data, nil
}
