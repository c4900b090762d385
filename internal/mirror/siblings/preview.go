package siblings

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Preview is what a mirror's pack would do with the objects that its own database does not reach.
type Preview struct {
	Garbage    []storage.OID    // the objects that it would remove
	Kept       map[string]int64 // see [Search.Kept]
	Unreadable string           // see [Search.Unreadable]
	NoGC       bool             // the backends never remove garbage
}

// Previewer is implemented by the health.Monitor of a mirror. Its methods fail if the pack would.
type Previewer interface {
	// PreviewGarbage applies the rules of a pack to unreached, which is ascending and as of through.
	PreviewGarbage(ctx context.Context, through storage.TID, unreached []storage.OID) (Preview, error)
	// PreviewPack is like EstimatePack, and also returns what is kept for siblings.
	PreviewPack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, Preview, error)
}

// DescribeKept returns a clause for each storage in the result of [Search.Kept].
func DescribeKept(kept map[string]int64) (text string) {
	for _, name := range slices.Sorted(maps.Keys(kept)) {
		text += fmt.Sprintf("; objects kept for storage %s: %d", plaintext.Line(name), kept[name])
	}
	return text
}

// DescribeUnreadable returns why the result of [Search.Unreadable] keeps all garbage.
func DescribeUnreadable(name string) string {
	return fmt.Sprintf("storage %s may refer to it: %s", plaintext.Line(name), UnreadableHint)
}
