package logcopy_test

import (
	"context"
	"hash/crc32"
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// oneBlob is a backend with at most one blob, whose stamp does not tell its size.
type oneBlob struct {
	logcopy.BlobKeeper
	contents, staged string
	err              error // of opening it
}

func (b *oneBlob) ListBlobs(_ context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	page := new(sumkeeper.BlobPage)
	if r.After.OID == 0 && b.contents != "" {
		page.Blobs = []sumkeeper.BlobDigest{{OID: 1, TID: 1, Sum: uint64(crc32.ChecksumIEEE([]byte(b.contents)))}}
	}
	return page, nil
}

func (b *oneBlob) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader(b.contents)), b.err
}

func (b *oneBlob) BlobStamp(context.Context, storage.OID, storage.TID) (string, error) {
	return b.contents, nil
}

func (b *oneBlob) StageBlob(_ context.Context, _ storage.OID, _ storage.TID, _ storage.BlobSum, r io.Reader) (storage.BlobMend, error) {
	contents, err := io.ReadAll(r)
	b.staged = string(contents)
	return b, err
}

func (b *oneBlob) Place(context.Context, string) (string, error) {
	b.contents = b.staged
	return "", nil
}
func (b *oneBlob) Discard() {}

// Rule S16.
func TestBlobIsReplacedOnlyByAnIntactOneThatDoesNotCutIt(t *testing.T) {
	t.Parallel()
	damaged, unreadable := &storage.CorruptError{}, &heal.ConfinedError{Err: errInjected}
	for name, c := range map[string]struct {
		target, source oneBlob
		want, reports  string
	}{
		"other contents":         {oneBlob{contents: "the old photo"}, oneBlob{contents: "new"}, "new", ""},
		"a cut form":             {oneBlob{contents: "the photo"}, oneBlob{contents: "the"}, "the photo", "cut differs"},
		"a damaged target":       {oneBlob{contents: "the photo", err: damaged}, oneBlob{contents: "the"}, "the", ""},
		"an unreadable target":   {oneBlob{contents: "the photo", err: unreadable}, oneBlob{contents: "the"}, "the", ""},
		"a target that fails":    {oneBlob{contents: "the photo", err: errInjected}, oneBlob{contents: "the"}, "the photo", "error"},
		"a source that fails":    {oneBlob{contents: "old"}, oneBlob{contents: "new", err: errInjected}, "old", "error"},
		"a damaged source":       {oneBlob{contents: "old"}, oneBlob{contents: "new", err: &heal.DamagedBlobError{}}, "old", "differs"},
		"an unreadable only one": {oneBlob{}, oneBlob{contents: "new", err: unreadable}, "", "missing"},
	} {
		var reports []string
		result, err := logcopy.ReplaceBlobs(t.Context(), &c.target, &c.source, 1, logcopy.Leftovers{
			Missing: func(compare.BlobID) { reports = append(reports, "missing") },
			Cut:     func(compare.BlobID, blobshape.Difference) { reports = append(reports, "cut") },
		})
		if err != nil {
			reports = append(reports, "error")
		} else if result.SomeDiffer {
			reports = append(reports, "differs")
		}
		if got := strings.Join(reports, " "); c.target.contents != c.want || got != c.reports {
			t.Errorf("%s: the target has %q, with the reports %q (%v); want %q, %q", name, c.target.contents, got, err, c.want, c.reports)
		}
	}
}
