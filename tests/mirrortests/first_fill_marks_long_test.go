//go:build long

package mirrortests

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// unlistedBlobs is a file that cannot list the sums of its blobs.
type unlistedBlobs struct {
	*filestorage.Storage
	sumkeeper.Keeper
	mirrorfixture.GatedCopier
}

func (unlistedBlobs) ListBlobs(context.Context, sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	return nil, nil
}

func (unlistedBlobs) CheckFiles(context.Context) error { return nil }

// Rule V19: the log agrees, but nothing has confirmed the blobs, of which one was misread.
func TestFirstFillWhoseBlobsCannotBeListedIsNotConfirmedByItsLog(t *testing.T) {
	for name, replaces := range map[string]bool{"a second backend": false, "a replacement": true} {
		t.Run(name, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.wrapBackend(1, func(s storage.Storage) storage.Storage {
					copier := mirrorfixture.GatedCopier{File: s, Gate: func(context.Context) error { return nil }}
					return unlistedBlobs{s.(*filestorage.Storage), native.Of(s).Sums, copier}
				})
				target := f.cfg.Backends[1]
				f.cfg.AutoRecover, f.cfg.Backends = raidstorage.AutoRecoverOff, f.cfg.Backends[:1]
				f.write(30)
				f.start()
				f.misread("photo 1.", func() bool { return !f.hasLogged(messageBytes) })
				if replaces {
					target.Name = "b1"
					wantSame(t, "replace", f.m.Replace(t.Context(), "b1", target), nil)
					mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", f.m.Recover(t.Context(), "b1"))
					return
				}
				wantSame(t, "fill", errors.Join(f.m.Add(t.Context(), target), f.m.Recover(t.Context(), "b2")), nil)
				letPass(time.Second)
				f.wantLogged(messageRereading)
				f.wantUnconfirmed("b2")
				f.wantMark(0, true)
			})
		})
	}
}

// Rule V19: two copies of one misread file agree with each other, which confirms nothing.
func TestCopyOfAFirstFillThatOnlyItsOwnCopyHasVerifiedIsUnconfirmed(t *testing.T) {
	onFirstFill(t, 4, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover, f.cfg.StartQuorum = raidstorage.AutoRecoverOff, 1
		f.write(30)
		f.start()
		f.misread("page 28.", func() bool { return f.hasLogged(messageRereading) && !f.hasLogged("not enough") })
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		letPass(time.Second)
		f.disable("b1")
		wantSame(t, "recover", f.m.Recover(t.Context(), "b3"), nil)
		letPass(time.Second)
		f.repair()
		wantSame(t, "recover", f.m.Recover(t.Context(), "b4"), nil)
		letPass(time.Second)
		f.wantUnconfirmed("b2 b3 b4")
	})
}

func TestUncheckedBytesAreNotCopiedUntilTheTargetIsMarked(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		register := new(mirrorfixture.Register)
		register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if len(next.Generation.Unconfirmed) > 0 {
				return mirrorfixture.RegisterFails
			}
			return mirrorfixture.RegisterWorks
		})
		f.cfg.AutoRecover, f.cfg.Membership = raidstorage.AutoRecoverOff, register
		f.write(30)
		f.start()
		wantSame(t, "the store's error", errors.Is(f.m.Recover(t.Context(), "b2"), mirrorfixture.ErrRegister), true)
		wantSame(t, "copied", f.holds(1, "page 7."), false)
	})
}

// Only a verification compares the source with the backend that was copied by hand.
func TestSecondReadDoesNotVouchForAThirdBackend(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.write(30)
		wantSame(t, "copy", os.CopyFS(f.dirs[1], os.DirFS(f.dirs[0])), nil)
		f.start()
		f.wantLogged("the backends need a verification")
		f.wantScrubbed(true)
	})
}
