package raidstorage

import (
	"context"
	"crypto/sha256"
	"iter"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// Archive gives verifications and resyncs access to a backup; see [Config.Archives]. The
// Archiver of package archive has suitable methods.
type Archive struct {
	Name string // identifies the backup in reports
	// Blobs lists the archived blobs. A verification calls it when it first needs them, and
	// continues without the archive if the call fails or takes six times [Timeouts.Read]. An
	// Archiver may take longer while its store keeps responding.
	Blobs func(context.Context) (ArchivedBlobs, error)
	// Recheck, if not nil, is called when a verification ends, because blobs may have been
	// repaired. It must not block.
	Recheck func()
	// Iterate, if not nil, yields archived transactions. They replace those that no backend has intact.
	Iterate func(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error]
}

// ArchivedBlobs is the set of blobs in an [Archive].
type ArchivedBlobs interface {
	BlobLoader
	// Compare reports whether the archive has a blob, and whether its SHA-256 is sum. It must
	// not block.
	Compare(oid OID, serial TID, sum [sha256.Size]byte) (archived, equal bool)
	// Confirmed reports whether the archived blob is known to be what all backends had when it was
	// archived. Any other may be a damaged copy, and has no vote. It must not block.
	Confirmed(oid OID, serial TID) bool
}

// ArchiveReport is the part of a [VerifyReport] that concerns [Config.Archives].
type ArchiveReport struct {
	Findings   int64 `json:"findings,omitempty"`   // the findings of the kind [FindingArchive]
	Restorable int64 `json:"restorable,omitempty"` // the blobs in [VerifyReport.LostBlobs] that an archive has
	// Unread holds the first error of each archive that could not be read. Such an error is
	// not a finding.
	Unread map[string]string `json:"unread,omitempty"`
}

// archives implements verify.Config.Archives.
func (m *Mirror) archives() []verify.Archive {
	if m.cfg.Archives == nil {
		return nil
	}
	return convertAll(m.cfg.Archives(), func(a Archive) verify.Archive {
		return verify.Archive{Name: a.Name, Recheck: a.Recheck, Iterate: a.Iterate,
			Blobs: func(ctx context.Context) (verify.ArchivedBlobs, error) { return a.Blobs(ctx) }}
	})
}

// Replicas implements health.Replicated.
func (h healthMonitor) Replicas() map[string]Storage {
	replicas := make(map[string]Storage)
	for _, s := range h.m.view.Load().sessions {
		replicas[s.Name()] = s.storage
	}
	return replicas
}
