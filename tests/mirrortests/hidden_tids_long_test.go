//go:build long

package mirrortests

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A site has moved before its out-of-order tid is found. It keeps committing, and is mirrored
// completely, at the latest after the restart that the error asks for.
func TestOutOfOrderTIDThatIsFoundAfterTheStartIsMirrored(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{330 * time.Second, 24 * time.Hour} {
		for copies := 1; copies <= 2; copies++ {
			t.Run(fmt.Sprint(ahead, "/", copies), func(t *testing.T) {
				t.Parallel()
				ctx := t.Context()
				paths := append(fileWithHiddenTID(t, ahead, copies), filepath.Join(t.TempDir(), "Data.fs"))
				var register raidstorage.MemoryRegister
				for start := range 3 {
					m, err := raidstorage.Open(ctx, raidstorage.Config{Membership: &register, AutoRecover: raidstorage.AutoRecoverOff,
						Backends: []raidstorage.Backend{{Name: "a", Open: fileOpener(paths[0])}, {Name: "b", Open: fileOpener(paths[1])}}})
					if err != nil {
						t.Fatalf("start %d: %v", start, err)
					}
					err = m.Recover(ctx, "b")
					report, verifyErr := m.Verify(ctx, raidstorage.VerifyOptions{})
					err = errors.Join(err, verifyErr)
					if start == 0 && ahead > time.Hour {
						if text := fmt.Sprintf("%v %+v", err, report); !strings.Contains(text, "restart the server") {
							t.Errorf("no restart is advised: %s", text)
						}
					} else if err != nil || report.Findings != 0 {
						t.Errorf("start %d: %+v (%v)", start, report, err)
					}
					storagetest.Commit(t, m, map[raidstorage.OID]string{raidstorage.OID(100 + start): storagetest.Pickled("new")})
					if err := m.Close(); err != nil {
						t.Fatal(err)
					}
				}
				wantSameFile(t, paths[0], paths[1])
			})
		}
	}
}
