//go:build interop

package admin_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

// pageTakesOrdersBack that the browser has not sent, as it has too many requests open: else they
// would be obeyed when nobody thinks of them any more.
func pageTakesOrdersBack(t *testing.T, b *browser) {
	s := newSite(t, admin.Config{}, "disk1", "disk2")
	s.lose("disk2", "no such device")
	s.work(20)
	s.back("disk2", storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, Times: 1})
	b.open(s.address)
	b.says("h1", "disk2 is down")
	b.run(nil, `
		const follow = () => fetch('mirrors/main/recover', {
			method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ backend: 'disk2', wait: true }),
		})
		return Promise.all([1, 2, 3, 4, 5, 6].map(follow)).then(() => null)`)
	b.click("button", "Pack")
	b.click("dialog button", "Pack")
	b.says("dialog .answer.bad", "the request was canceled")
	s.release("disk2")
	b.keys("\ue007") // Close has the focus
	b.says("h1", "Healthy")
	if horizon := s.mirror.Status().Membership.PackHorizon; horizon != 0 {
		t.Errorf("it was packed all the same, to %v", horizon)
	}
}
