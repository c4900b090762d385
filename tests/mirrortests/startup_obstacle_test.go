package mirrortests

import (
	"context"
	"io/fs"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// A wrong file owner must not lead to the advice to force a start from an outdated backend.
func TestObstacleToOpeningABackendSuggestsNoForcedStart(t *testing.T) {
	for errno, force := range map[syscall.Errno]bool{
		syscall.EACCES: false, syscall.EROFS: false, syscall.ENOSPC: false, syscall.EMFILE: false, syscall.ENFILE: false, syscall.EIO: true,
	} {
		t.Run(errno.Error(), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "on both")
				w.SetDown(true, "b2")
				w.Backend("b2").CutOff()
				w.MustCommit(m, 1, "only on b1")
				w.WantInSync("b1")
				m.Close()
				w.SetDown(false, "b2")
				w.Config.Backends[0].Open = func(context.Context) (raidstorage.Storage, error) {
					return nil, &fs.PathError{Op: "open", Path: "Data.fs", Err: errno}
				}
				_, err := raidstorage.Open(t.Context(), w.Config)
				if hint := mirrorfixture.WantErr[*raidstorage.StartError](t, "start", err).Hint; strings.Contains(hint, "-force") != force {
					t.Errorf("got the hint %q", hint)
				}
			})
		})
	}
}
