package compare

import (
	"bytes"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// HeadersDiffer reports whether two copies of a transaction differ in what their digests omit: in the status,
// unless a pack up to horizon explains that, or in the extension. It returns false if either copy has the damage mark.
func HeadersDiffer(a, b *Summary, horizon storage.TID) bool {
	if a.Damaged || b.Damaged {
		return false
	}
	return a.packed != b.packed && a.TID > horizon || extensionsDiffer(a.extension, b.extension)
}

// extensionsDiffer reports whether one extension is a damaged copy of the other. A ZEO server pickles an
// extension again, with other opcodes and in another order, so only the strings and numbers count. It returns
// false for extensions of different lengths, because damage does not change the length.
func extensionsDiffer(a, b []byte) bool {
	return len(a) == len(b) && !bytes.Equal(a, b) && !slices.Equal(literals(a), literals(b))
}

// literals returns the sorted, distinct arguments of a pickle's instructions, or nil if it is malformed.
func literals(data []byte) (all []string) {
	for pos := 0; ; {
		in, err := pickle.Scan(data, pos)
		if err != nil {
			return nil
		}
		switch pos = in.Next; in.Op {
		case pickle.Proto, pickle.Frame, pickle.Put, pickle.BinPut, pickle.LongBinPut, pickle.Get, pickle.BinGet, pickle.LongBinGet:
		case pickle.Stop:
			slices.Sort(all)
			return slices.Compact(all)
		default:
			all = append(all, string(in.Arg(data)))
		}
	}
}
