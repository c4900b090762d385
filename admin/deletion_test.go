package admin_test

import (
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

// pickled returns a record of class, whose state is a dictionary or, for BTrees, a tuple of the items.
// These are strings, integers and oids.
func pickled(class string, items ...any) string {
	dot := strings.LastIndexByte(class, '.')
	open, end := "}(", "u."
	if strings.HasPrefix(class, "BTrees.") {
		open, end = "(", "t."
	}
	text := "c" + class[:dot] + "\n" + class[dot+1:] + "\n." + open
	for _, item := range items {
		switch v := item.(type) {
		case string:
			text += "U" + string([]byte{byte(len(v))}) + v
		case int:
			text += "K" + string([]byte{byte(v)})
		case storage.OID:
			oid := v.Bytes()
			text += "C\x08" + string(oid[:]) + "Q"
		}
	}
	return text + end
}

// deletion commits both states, and returns the last tid and the text of its view.
func (r *rig) deletion(t *testing.T, before, after map[storage.OID]string) (storage.TID, string) {
	t.Helper()
	var tid storage.TID
	for _, records := range []map[storage.OID]string{before, after} {
		txn, err := r.mirror.Begin(t.Context(), storage.Meta{})
		for oid, data := range records {
			if err == nil {
				err = txn.Store(t.Context(), oid, tid, []byte(data))
			}
		}
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err == nil {
			tid, err = txn.Finish(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, list := r.ask("GET", "/?view=transactions", ""); !strings.Contains(list, `href="?mirror=main&amp;view=transactions&amp;tid=`+tid.String()) {
		t.Errorf("the list does not link to the transaction:\n%s", list)
	}
	_, body := r.ask("GET", "/?view=transactions&tid="+tid.String(), "")
	_, body, _ = strings.Cut(body, `data-key="deletion"`)
	return tid, html.UnescapeString(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(body, ""))
}

func wantInOrder(t *testing.T, text string, parts ...string) {
	t.Helper()
	rest := text
	for _, part := range parts {
		var found bool
		if _, rest, found = strings.Cut(rest, part); !found {
			t.Fatalf("%q is missing or out of order:\n%s", part, text)
		}
	}
}

func TestTheConsoleShowsDeletedZopeContentBeforeItsIndexEntries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			root storage.OID = iota
			app
			intids
			site
			tree
			folder
			page
			entry
			moved
		)
		r := newRig(t, func(cfg *admin.Config) { cfg.ZEOAddress = "127.0.0.1:8100" })
		tid, text := r.deletion(t, map[storage.OID]string{
			root:   pickled("persistent.mapping.PersistentMapping", "Application", app),
			app:    pickled("OFS.Application.Application", "intids", intids, "Plone", site),
			intids: pickled("BTrees.IOBTree.IOBTree", 1, folder, 2, page),
			site:   pickled("cms.Site", "id", "Plone", "_tree", tree),
			tree:   pickled("BTrees.OOBTree.OOBTree", "entry", entry, "moved", moved, "reports", folder),
			folder: pickled("cms.Folder", "id", "reports", "title", secret, "page", page),
			page:   pickled("cms.Page", "id", "page"),
			entry:  pickled("cms.Entry", "id", "other", "entry", "entry"),
			moved:  pickled("cms.Page", "id", "moved"),
		}, map[storage.OID]string{
			intids: pickled("BTrees.IOBTree.IOBTree"),
			tree:   pickled("BTrees.OOBTree.OOBTree"),
			site:   pickled("cms.Site", "id", "Plone", "_tree", tree, "moved", moved),
		})
		wantInOrder(t, text, "\n/Plone/reports\n", secret, "cms.Folder", fmt.Sprintf("zeoraid-undelete -config zope.conf -tid %v -oid %v\n", tid, folder),
			"index entries: 2", fmt.Sprintf("zeoraid log 127.0.0.1:8100 -storage main -unlinked %v", tid), "cms.Entry1", "cms.Page1")
		if n := strings.Count(text, "undelete"); n != 1 {
			t.Errorf("%d commands:\n%s", n, text)
		}
	})
}

func TestTheConsoleListsAtMostFiftyDeletedObjectsOfAnotherApplication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		before := map[storage.OID]string{0: pickled("persistent.mapping.PersistentMapping", "orders", storage.OID(1))}
		var orders []any
		for i := range 53 {
			orders = append(orders, i+100, storage.OID(i+2))
			before[storage.OID(i+2)] = pickled("shop.Order")
		}
		before[1] = pickled("BTrees.IOBTree.IOBTree", orders...)
		tid, text := newRig(t, nil).deletion(t, before, map[storage.OID]string{1: pickled("BTrees.IOBTree.IOBTree")})
		wantInOrder(t, text, "\n/orders/100\n", "shop.Order", fmt.Sprintf("zeoraid undelete HOST:PORT -storage main -oid %v -before %v\n", storage.OID(2), tid),
			"/orders/149", "omits 3 more")
	})
}

func TestTheConsoleExplainsWhyItCannotShowADeletion(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		tid, text := r.deletion(t, map[storage.OID]string{0: pickled("shop.Root")}, map[storage.OID]string{0: pickled("shop.Root", "a", "b")})
		wantInOrder(t, text, "No deleted content was found")
		r.must(admin.OpPack, admin.Request{Through: admin.TID(tid)})
		for id, want := range map[string]string{tid.String(): "has been packed", (tid + 1).String(): "no transaction", "0": "no transaction", "%3Cb%3Esecret%3C/b%3E": "hex number"} {
			if _, body := r.ask("GET", "/?view=transactions&tid="+id, ""); !strings.Contains(body, want) || strings.Contains(body, secret) {
				t.Errorf("%s: %q is missing:\n%s", id, want, body)
			}
		}
	})
}
