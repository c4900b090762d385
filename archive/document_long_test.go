//go:build long

package archive

import (
	"strings"
	"testing"
)

// A manifest that cannot be read again would make its base look complete until a restore needs it.
func TestOversizedDocumentIsNotStored(t *testing.T) {
	a := &Archive{store: timedStore{Dir(t.TempDir())}}
	const key = "base/1/" + manifestName
	if err := a.putDocument(t.Context(), key, strings.Repeat("x", maxDocumentBytes)); err == nil || !strings.Contains(err.Error(), key) {
		t.Errorf("putDocument: %v, want an error that names the document", err)
	}
	for o, err := range a.store.List(t.Context(), "") {
		t.Errorf("the store has %q, %v", o.Key, err)
	}
}
