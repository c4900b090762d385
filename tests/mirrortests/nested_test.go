package mirrortests

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// nest makes b1 a mirror with a world of its own, which needs both of its backends. opened returns
// the inner mirror that was opened last.
func (w *world) nest() (inner *world, opened func() *raidstorage.Mirror) {
	inner = newWorld(w.T, 2)
	inner.Config.Name, inner.Config.WriteQuorum = "inner", 2
	var last atomic.Pointer[raidstorage.Mirror]
	w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		m, err := raidstorage.Open(ctx, inner.Config)
		if err != nil {
			return nil, err
		}
		last.Store(m)
		return m, nil
	}
	return inner, last.Load
}

// A nested mirror without a quorum refuses to vote, which does not contradict the other backends
// (rule C3).
func TestNestedMirrorWithoutItsQuorumIsLeftOut(t *testing.T) {
	t.Parallel()
	for _, lost := range [][]string{{"b2"}, {"b1", "b2"}} {
		t.Run(fmt.Sprint("it has lost ", lost), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				inner, _ := w.nest()
				m := w.Start()
				w.MustCommit(m, 1, "one")
				inner.SetDown(true, lost...)
				for _, b := range lost {
					inner.Backend(b).CutOff()
				}
				mirrorfixture.WantData(t, m, 1, "one")
				w.MustCommit(m, 1, "two")
				mirrorfixture.WantData(t, m, 1, "two")
				w.WantInSync("b2")
				w.MustCommit(m, 1, "three")
				if s := m.Status(); s.Condition != raidstorage.Degraded {
					t.Errorf("the mirror is %v (%s)", s.Condition, s.Reason)
				}
				inner.SetDown(false, lost...)
				if err := m.Recover(t.Context(), "b1"); err != nil {
					t.Errorf("Recover: %v", err)
				}
				w.WantInSync("b1", "b2")
				if diff := cmp.Diff(w.Log("b2"), inner.WantEqual("b1", "b2")); diff != "" {
					t.Errorf("the nested mirror's log differs (-b2 +nested):\n%s", diff)
				}
			})
		})
	}
}

// A nested mirror that serves nothing refuses every read until a commit removes it (rule R2).
func TestNestedMirrorThatServesNothingHidesNothing(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		inner, nested := w.nest()
		m := w.Start()
		w.MustCommit(m, 1, "one")
		inner.SetDown(true, "b1", "b2")
		inner.Backend("b1").CutOff()
		inner.Backend("b2").CutOff()
		_, err := mirrorfixture.Commit(nested(), 9, "somebody else's")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit to the nested mirror", err)
		_, err = nested().LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load from the nested mirror", err)
		mirrorfixture.WantData(t, m, 1, "one")
		mirrorfixture.WantData(t, m, 7, "")
		w.MustCommit(m, 1, "two")
		w.WantInSync("b2")
	})
}

// Every kind of read skips a nested mirror that has no backends left (rule R2).
func TestEveryReadPassesOverANestedMirrorWithoutBackends(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	for what, ask := range map[string]func(m *raidstorage.Mirror) error{
		"iterate": func(m *raidstorage.Mirror) error { _, err := storagetest.Log(ctx, m); return err },
		"current": func(m *raidstorage.Mirror) error {
			for _, err := range m.CurrentRecords(ctx, 0) {
				if err != nil {
					return err
				}
			}
			return nil
		},
		"history": func(m *raidstorage.Mirror) error { _, err := m.History(ctx, 1, 3); return err },
		"undolog": func(m *raidstorage.Mirror) error { _, err := m.UndoLog(ctx, 0, 3, nil); return err },
		"size":    func(m *raidstorage.Mirror) error { _, _, err := m.Size(ctx); return err },
		"blob": func(m *raidstorage.Mirror) error {
			rev, _ := m.LoadBefore(ctx, 5, raidstorage.MaxTID)
			b, err := m.OpenBlob(ctx, 5, rev.Serial)
			if err == nil {
				b.Close()
			}
			return err
		},
		"newoids": func(m *raidstorage.Mirror) error { _, err := m.NewOIDs(ctx, 3); return err },
		"stage undo": func(m *raidstorage.Mirror) error {
			txn, err := m.Begin(ctx, raidstorage.Meta{})
			if err != nil {
				return err
			}
			defer txn.Abort(ctx)
			last, _ := m.LastTID(ctx)
			return raidstorage.Undo(ctx, txn, last)
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				inner, nested := w.nest()
				m := w.Start()
				w.MustCommit(m, 1, "one")
				storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.StoreBlob(ctx, txn, 5, 0, []byte("r"), strings.NewReader("b"))
				})
				inner.SetDown(true, "b1", "b2")
				inner.Backend("b1").CutOff()
				inner.Backend("b2").CutOff()
				mirrorfixture.Commit(nested(), 9, "x")
				if err := ask(m); err != nil {
					t.Errorf("%s: %T %v", what, err, err)
				}
			})
		})
	}
}

// wantNestedWarning expects the only warning to be about the nested mirror b1, and to contain text. If text is empty,
// it expects no warning.
func wantNestedWarning(t *testing.T, m *raidstorage.Mirror, text string) {
	t.Helper()
	synctest.Wait()
	all := m.Status().Warnings
	matches := len(all) == 1 && all[0].Kind == "nested-mirror" && all[0].Backend == "b1" && strings.Contains(all[0].Message, text)
	if text == "" && len(all) > 0 || text != "" && !matches {
		t.Errorf("the warnings are %v, want %q", all, text)
	}
}

func TestProblemsOfANestedMirrorShowInTheOuterStatus(t *testing.T) {
	t.Parallel()
	for _, wrapped := range []bool{false, true} {
		t.Run(fmt.Sprint("wrapped=", wrapped), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				inner, nested := w.nest()
				inner.Config.WriteQuorum = 1
				if open := w.Config.Backends[0].Open; wrapped {
					w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
						s, err := open(ctx)
						return storage.Forwarder{Inner: s}, err
					}
				}
				m := w.Start()
				w.MustCommit(m, 1, "one")
				wantNestedWarning(t, m, "")

				inner.cutOff(m, "b2")
				w.WantInSync("b1", "b2")
				wantNestedWarning(t, m, "degraded (b2: ")
				inner.SetDown(false, "b2")
				wantSame(t, "recover", nested().Recover(t.Context(), "b2"), nil)
				wantNestedWarning(t, m, "")

				nested().TellRoom("b1", true, "only 1 MiB is free")
				wantNestedWarning(t, m, "backend b1: only 1 MiB is free")
				wantSame(t, "disable", m.Disable(t.Context(), "b1", "maintenance"), nil)
				wantNestedWarning(t, m, "")
			})
		})
	}
}

func TestWarningAboutANestedMirrorEndsWithItsReplacement(t *testing.T) {
	t.Parallel()
	for _, inPlace := range []bool{false, true} {
		t.Run(fmt.Sprint("in place=", inPlace), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				_, nested := w.nest()
				if !inPlace {
					w.Config.Backends[0].Identity = "nested"
				}
				m := w.Start()
				nested().TellRoom("b1", true, "full")
				wantNestedWarning(t, m, "full")
				wantSame(t, "replace", m.Replace(t.Context(), "b1", raidstorage.Backend{Open: w.Opener(0), Identity: "plain"}), nil)
				wantSame(t, "recover", m.Recover(t.Context(), "b1"), nil)
				wantNestedWarning(t, m, "")
			})
		})
	}
}
