//go:build long

package remote_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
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

func TestResyncReplacesWhatCannotBeRepaired(t *testing.T) {
	t.Parallel()
	const previousFromData = 26
	for what, damage := range map[string]func(p *twoFiles, log []byte){
		"previous revision": func(p *twoFiles, log []byte) {
			p.write("far", bytes.Index(log, []byte("revision 2"))-previousFromData, make([]byte, 8)...)
		},
		"extension": func(p *twoFiles, log []byte) { p.write("far", bytes.Index(log, []byte("value")), 'V') },
		"Python 2": func(p *twoFiles, _ []byte) {
			p.stop()
			p.write("far", 0, []byte("FS21")...)
			p.start()
		},
	} {
		p := newTwoFiles(t, false)
		damage(p, p.read("far"))
		if found := fmt.Sprint(p.findings()); !strings.Contains(found, what) || !strings.Contains(found, "-rollback") {
			t.Errorf("%s: findings: %s", what, found)
		}
		p.must(p.Disable(t.Context(), "far", "test"))
		p.must(p.RecoverWith(t.Context(), "far", raidstorage.RecoverOptions{Full: true, Rollback: true}))
		history, err := p.History(t.Context(), 0, 10)
		if found := p.findings(); len(found) > 0 || len(history) != 4 || err != nil {
			t.Errorf("%s: after the resync: findings %v, %d revisions, error %v", what, found, len(history), err)
		}
	}
}
