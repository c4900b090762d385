//go:build long

package mirrortests

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const missedOID = 101

// rejoin starts the mirror, which must serve the missed commit, and returns the result of the recovery.
func (p *hiddenPair) rejoin() error {
	p.Helper()
	m := p.start()
	defer m.Close()
	_, err := m.LoadBefore(p.Context(), missedOID, storage.MaxTID)
	p.must(err)
	if err = m.Recover(p.Context(), "short"); err != nil {
		_, _ = m.Verify(p.Context(), raidstorage.VerifyOptions{}) // as the hint says; it stops at the hidden tid
	}
	return err
}

// Each file appends its covering transaction when it is opened after its own check of the tids.
func TestOutdatedBackendWithACoveringTransactionIsResynced(t *testing.T) {
	t.Parallel()
	for name, outdate := range map[string]func(*hiddenPair, *raidstorage.Mirror){
		"it failed": func(p *hiddenPair, m *raidstorage.Mirror) {
			p.must(p.opened.Close())
			p.commit(m, missedOID)
			m.Close()
		},
		"it was restored": func(p *hiddenPair, m *raidstorage.Mirror) {
			old, err := os.ReadFile(p.short)
			p.commit(m, missedOID)
			p.must(err, m.Close(), os.WriteFile(p.short, old, 0o600))
		},
		"the other was served alone": func(p *hiddenPair, m *raidstorage.Mirror) {
			p.must(m.Close())
			s, err := fileOpener(p.long)(p.Context())
			p.must(err)
			p.commit(s, missedOID)
			p.must(s.Close())
		},
	} {
		for _, checked := range [][]int{{0}, {1}, {0, 1}} {
			t.Run(fmt.Sprint(name, checked), func(t *testing.T) {
				t.Parallel()
				paths := fileWithHiddenTID(t, 24*time.Hour, 2)
				p := &hiddenPair{T: t, short: paths[0], long: paths[1]}
				m := p.start()
				p.commit(m, 100)
				outdate(p, m)
				for _, i := range checked {
					p.must(os.Remove(paths[i] + ".index"))
				}
				err := p.rejoin()
				if onlyShort := checked[len(checked)-1] == 0; onlyShort && err != nil && strings.Contains(err.Error(), "restart the server") {
					err = p.rejoin()
				}
				p.must(err)
				wantSameFile(t, p.short, p.long)
			})
		}
	}
}
