package sites

import (
	"slices"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// SplitWarning returns a warning for mirrors that go back at once if only some of them are in a site, or else "".
// A mirror whose line was forgotten shares no consistent point with its site.
func (m *Map) SplitWarning(mirrors []string) string {
	i := slices.IndexFunc(mirrors, func(s string) bool { return !m.Declared(s) })
	if i < 0 || !slices.ContainsFunc(mirrors, m.Declared) {
		return ""
	}
	return "storage " + plaintext.Line(mirrors[i]) + " is in no <site> section; if it belongs to a declared site, " +
		"a transaction may be split between them, or a reference broken; " + DeclareHint
}

// Concerns reports whether a storage is among the given ones, or is [Map.Related] to one of them.
func (m *Map) Concerns(storage string, among []string) bool {
	return slices.ContainsFunc(among, func(s string) bool { return s == storage || m.Related(s, storage) })
}
