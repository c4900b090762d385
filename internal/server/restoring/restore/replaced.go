package restore

// A saved tail is a saved history that has only the end of a log. It takes its earlier blobs from the backend, where a
// restore of other files may since have replaced them.

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
)

// hasReplacedBlobs reports whether s may pair its records with other blobs than clients have read. The backend that
// received the restored files has compared no blobs, so its tails are not marked. A tail therefore also counts if a source
// that ends with the same transaction is marked.
func (m *Mirror) hasReplacedBlobs(s *Source) bool {
	isMarkedTwin := func(other *Source) bool { return other.BlobsReplaced && other.Last == s.Last }
	return s.BlobsReplaced || (s.isTail && m.hasSource(isMarkedTwin))
}

func (p *Plan) warnOfReplacedBlobs(context.Context) error {
	for _, m := range p.restored() {
		if m.hasReplacedBlobs(m.Chosen) {
			p.warn("%s", p.describeReplacedBlobs(m))
		}
	}
	return nil
}

func (p *Plan) describeReplacedBlobs(m *Mirror) string {
	advice := `the previous files are in the subdirectory "damaged" of a backend's blob directory`
	isBetter := func(s *Source) bool { return s.Kind == Saved && s.Last == m.Chosen.Last && !m.hasReplacedBlobs(s) }
	if s := find(m.Sources, isBetter); s != nil {
		var flags []string
		if p.At.TID != 0 {
			flags = []string{"-at", m.Choice.End.String()}
		}
		advice = decision.Advice("to restore the previous ones", s.Host, p.previewCommand(m, s, flags...))
	}
	return fmt.Sprintf("mirror %s: blobs have been replaced since %v was served, and it may get the new ones; %s", m.Name, m.Chosen, advice)
}
