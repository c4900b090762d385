package compare

import "testing"

func TestHeadersDifferOnlyByDamage(t *testing.T) {
	const extension = "\x80\x03}q\x00(C\x01aK\x01C\x01bK\x02u."
	for name, c := range map[string]struct {
		extension      string
		packed, differ bool
	}{
		"pickled again": {extension: "\x80\x02}q\x01(U\x01bK\x02U\x01aK\x01u."},
		"other value":   {extension: "\x80\x03}q\x00(C\x01aK\x01C\x01bK\x03u.", differ: true},
		"other status":  {extension: extension, packed: true, differ: true},
	} {
		a, b := &Summary{TID: 2, extension: []byte(extension)}, &Summary{TID: 2, extension: []byte(c.extension), packed: c.packed}
		if HeadersDiffer(a, b, 1) != c.differ || c.packed && HeadersDiffer(a, b, 2) {
			t.Errorf("%s: want a difference: %v, unless a pack explains it", name, c.differ)
		}
	}
}
