package mirrortests

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

func TestFirstFillIsCheckedAfterTwoReads(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.write(300)
		f.start()
		wantSame(t, "identical", bytes.Equal(f.contents(0), f.contents(1)), true)
		wantSame(t, "checked at once", f.isChecked(0), true)
		f.wantReads(2)
		f.wantScrubbed(false)
		f.stop()
		f.start()
		f.wantProtected()
		f.wantScrubbed(false)
	})
}

func TestVerificationOfFilesCopiedByHandReadsEachOnce(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.write(300)
		wantSame(t, "copy", os.CopyFS(f.dirs[1], os.DirFS(f.dirs[0])), nil)
		f.start()
		f.logBytes.Store(0)
		f.blobBytes.Store(0)
		f.repair()
		f.wantReads(2)
		f.wantProtected()
	})
}

// Without rule V19: the disk returns a wrong byte during the only read of Python's file. The copy has it under a valid sum,
// both backends count as checked, and nothing compares them.
func TestFirstFillThatHasMisreadItsSourceIsReported(t *testing.T) {
	for _, text := range []string{"page 7.", "photo 0.", "photo 2."} {
		t.Run(text, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.write(30)
				f.misread(text, func() bool { return !f.hasLogged(messageBytes) })
				f.start()
				f.wantLogged(messageRereading)
				letPass(time.Minute)
				wantSame(t, "unconfirmed", len(f.m.Status().Membership.Generation.Unconfirmed), 1)
				wantSame(t, "checked", f.isChecked(0), false)
				wantSame(t, "warning", warnsOfDamage(f.m), true)
			})
		})
	}
}
