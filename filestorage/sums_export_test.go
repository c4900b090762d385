package filestorage

import (
	"context"
	"os"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
)

// LogSumsAreUnconfirmed reports whether a repair still has to rule out that another program has rewritten the log.
func LogSumsAreUnconfirmed(s *Storage) bool { return s.f.Unconfirmed() }

// ReadAsVerification records the sums of the log as a verification does that finds only some transactions intact.
func ReadAsVerification(ctx context.Context, s *Storage, isIntact func(nth int) bool) error {
	part := &verifiedPart{sums: s.f.NewTentative()}
	w := datafs.Window{File: s.f, End: s.end}
	for nth, pos := 0, int64(datafs.MagicLen); pos < s.end; nth++ {
		h, _, err := w.Header(pos)
		if err != nil {
			return err
		}
		if isIntact(nth) {
			part.add(pos, &h)
		}
		pos = h.Next()
	}
	s.f.verified.Store(part)
	return part.sums.Read(ctx, 0, s.end)
}

// FailSyncsOfBlobDirectories lets only the fsyncs of the blobs' contents succeed.
func FailSyncsOfBlobDirectories(s *Storage) {
	s.blobs.Hooks().SetSync(func(f *os.File) error {
		if info, err := f.Stat(); err != nil || info.IsDir() {
			return syscall.EIO
		}
		return nil
	})
}

// OpenWrappedSource opens a wrapped file as the source of a copy.
func OpenWrappedSource(ctx context.Context, path string, peers heal.Peers, wrap func(File) File) (*Storage, error) {
	return openWith(openargs.WithPeers(ctx, openargs.SourcePeers{Peers: peers}), path, Options{ReadOnly: true}, wrap)
}
