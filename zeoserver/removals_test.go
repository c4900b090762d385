package zeoserver_test

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// linkingAcross returns a record that refers to an object of another database.
func linkingAcross(database string, oid storage.OID) string {
	raw := oid.Bytes()
	id := "](U\x01nU" + string(byte(len(database))) + database + "C\x08" + string(raw[:]) + "\x86e"
	return strings.TrimSuffix(linking(), ".") + "U\x03far" + id + "Qs."
}

// serveBeside replaces the server of s with one that also has the storages media and third.
func (s *linkedSite) serveBeside(media *linkedSite) *client {
	s.server.Close()
	s.server = serve(s.t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s, "media": media, "third": newLinkedSite(s.t)}})
	return s.server.connect(s.t)
}

func TestReferenceToAnObjectRemovedFromAnotherDatabaseIsRefused(t *testing.T) {
	t.Parallel()
	const year = int64(365 * 24 * time.Hour)
	for name, remove := range map[string]func(site, media *linkedSite){
		"restore":            func(_, media *linkedSite) { media.restore(media.created) },
		"pack":               func(_, media *linkedSite) { media.unlinkImage(); media.pack() },
		"unreadable":         func(_, media *linkedSite) { media.restore(media.created) },
		"its tids are ahead": func(_, media *linkedSite) { media.elapsed.Store(year); media.restore(media.created) },
		"own tids are ahead": func(site, media *linkedSite) {
			site.elapsed.Store(year)
			site.server.connect(site.t).commit(write{pageOID, site.created, linking()})
			media.restore(media.created)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			site, media := newLinkedSite(t), newLinkedSite(t)
			remove(site, media)
			c, read := site.serveBeside(media), site.serial(pageOID)
			if name == "unreadable" {
				media.stop()
			}
			for _, database := range []string{"media", "unknown", "1"} {
				// The site's own object with the same oid is no substitute.
				site.refuses(pageOID, write{pageOID, read, linkingAcross(database, imageOID)}, write{imageOID, site.uploaded, linking()})
			}
			c.commit(write{pageOID, site.serial(pageOID), linkingAcross("media", imageOID)}) // a retry
		})
	}
}

func TestHarmlessReferencesCommitAfterARestoreOfAnotherDatabase(t *testing.T) {
	t.Parallel()
	site, media := newLinkedSite(t), newLinkedSite(t)
	broken := site.server.connect(t).commit(write{brokenPageOID, site.created, linkingAcross("media", imageOID)})
	media.restore(media.created)
	c := site.serveBeside(media)
	c.commit(write{brokenPageOID, broken, linkingAcross("media", imageOID)})
	c.commit(write{pageOID, site.created, linkingAcross("media", folderOID)})
	c.commit(write{otherPageOID, site.created, linkingAcross("third", imageOID)})
	c.commit(write{0, site.created, linking(imageOID)})

	// A request that has read the image before the restore may open the site only now.
	c.stage(1, write{pageOID, site.serial(pageOID), linkingAcross("media", imageOID)})
	c.fails(zeowire.ClassReadConflict, "vote", number(1))
}

// The second request has read the image before the restore too, but opens the site only after the first is refused.
func TestRefusalOfOneRequestAdmitsNoOtherReferenceIntoAnotherDatabase(t *testing.T) {
	t.Parallel()
	site, media := newLinkedSite(t), newLinkedSite(t)
	media.restore(media.created)
	c := site.serveBeside(media)
	site.refuses(pageOID, write{pageOID, site.created, linkingAcross("media", imageOID)})
	later := c.commit(write{otherPageOID, site.created, linking()})
	site.refuses(otherPageOID, write{otherPageOID, later, linkingAcross("media", imageOID)})
	c.commit(write{otherPageOID, site.serial(otherPageOID), linkingAcross("media", imageOID)}) // a retry
}

func TestReferenceIntoASuspendedDatabaseIsRefused(t *testing.T) {
	t.Parallel()
	site, media := newLinkedSite(t), newLinkedSite(t)
	c := site.serveBeside(media)
	if err := site.server.Suspend(t.Context(), "media"); err != nil {
		t.Fatal(err)
	}
	media.stop()
	c.commit(write{otherPageOID, site.created, linkingAcross("third", imageOID)})
	site.refuses(pageOID, write{pageOID, site.created, linkingAcross("media", imageOID)})
}
