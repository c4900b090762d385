package siblings

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Preview is what a mirror's pack would do with the objects that its own database does not reach.
type Preview struct {
	Garbage []storage.OID // the objects that it would remove
	NoGC    bool          // the backends never remove garbage
	Outcome
}

// Previewer is implemented by the health.Monitor of a mirror. Its methods fail if the pack would.
type Previewer interface {
	// PreviewGarbage applies the rules of a pack to unreached, which is ascending and as of through.
	PreviewGarbage(ctx context.Context, through storage.TID, unreached []storage.OID) (Preview, error)
	// PreviewPack is like EstimatePack, and also returns what is kept for siblings.
	PreviewPack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, Preview, error)
}

// Outcome is the garbage that stays for other storages.
type Outcome struct {
	Kept       map[string]int64 // the objects, by the storage from which the path to them comes
	Unreadable string           // an [Unknown] storage, for which all garbage stays
	Advice     string           // why more may stay than is in use, and the remedy
}

// IsComplete reports whether no garbage stays.
func (o Outcome) IsComplete() bool { return len(o.Kept) == 0 && o.Unreadable == "" }

// Reason returns why all garbage stays, if o.Unreadable is set.
func (o Outcome) Reason() string {
	return describeUnknown(o.Unreadable, cmp.Or(o.Advice, unreadableAdvice))
}

func describeUnknown(name, advice string) string {
	return plaintext.Line(fmt.Sprintf("storage %s may refer to it: %s", name, advice))
}

// DescribeKept returns a clause for each storage in o.Kept, and one for the advice.
func (o Outcome) DescribeKept() (text string) {
	for _, name := range slices.Sorted(maps.Keys(o.Kept)) {
		text += fmt.Sprintf("; objects kept for storage %s: %d", plaintext.Line(name), o.Kept[name])
	}
	if o.Advice != "" {
		text += "; " + plaintext.Line(o.Advice)
	}
	return text
}
