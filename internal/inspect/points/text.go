package points

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Unknown is the warning for a restore or rewind without a point.
const Unknown = "no consistent point is known near that moment: a transaction that wrote to several databases may be kept in only some of them"

// Format returns p as MIRROR=TID,MIRROR=TID, with the names escaped as in a URL.
func Format(p Point) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(p)) {
		parts = append(parts, url.QueryEscape(name)+"="+p[name].String())
	}
	return strings.Join(parts, ",")
}

// Parse is the inverse of [Format].
func Parse(text string) (Point, error) {
	p := make(Point)
	for part := range strings.SplitSeq(text, ",") {
		name, value, _ := strings.Cut(part, "=")
		name, badName := url.QueryUnescape(name)
		tid, badTID := storage.ParseTID(value)
		if badName != nil || badTID != nil || tid == 0 || p[name] != 0 {
			return nil, fmt.Errorf("expected MIRROR=TID once for each mirror, got %q", part)
		}
		p[name] = tid
	}
	return p, nil
}
