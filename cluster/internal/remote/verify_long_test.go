//go:build long

package remote_test

import (
	"bytes"
	"testing"
)

func TestVerificationFindsAFlipInEachByte(t *testing.T) {
	t.Parallel()
	p := newTwoFiles(t, false)
	for _, name := range []string{"near", "far"} {
		log := p.read(name)
		// Opcodes of an extension also differ between intact copies.
		protocol, setItem := bytes.Index(log, []byte("\x80\x03}")), bytes.Index(log, []byte("value"))+len("value")
		for at, b := range log {
			if at >= protocol && at <= protocol+2 || at == setItem {
				continue
			}
			p.old.Store(at%5 == 0)
			p.write(name, at, b^1)
			if len(p.findings()) == 0 {
				t.Errorf("%s: no finding for offset %d", name, at)
			}
			p.write(name, at, b)
		}
	}
	for _, old := range []bool{false, true} {
		p.old.Store(old)
		if found := p.findings(); len(found) > 0 {
			t.Errorf("intact files have findings: %v", found)
		}
	}
}
