package siblings_test

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

func instance(class string) string { return "\x80\x03capp\n" + class + "\n.\x80\x03}." }

// toFile returns a record that refers to a File in the database "else".
func toFile(oid storage.OID) string {
	raw := oid.Bytes()
	return "\x80\x03cm\nC\n.\x80\x03](U\x01mU\x04elseC\x08" + string(raw[:]) + "capp\nFile\n\x87eQ."
}

func toMain(oid storage.OID) string { return strings.Replace(far(oid), "else", "main", 1) }

func TestDanglingReferencesKeepNoGarbageOfAnotherSite(t *testing.T) {
	for name, history := range map[string]func(s *site, a, b, c *database){
		"the mounted database has lost the objects": func(s *site, a, b, c *database) {
			s.declareRightly()
			a.put(objects{0: toMain(5)})
			b.put(objects{0: far(1, 5), 5: near()})
			c.put(objects{1: near()})
		},
		"the mounted database was given up": func(s *site, a, b, c *database) {
			s.declare("main=a", "main=b", "main=c")
			b.put(objects{0: near(1, 2, 3), 1: toFile(1), 2: toFile(2), 3: toFile(3)})
			c.put(objects{1: instance("File"), 2: instance("Order"), 3: instance("Order")})
		},
	} {
		for _, then := range []string{"running", "down"} {
			t.Run(name+"/"+then, func(t *testing.T) {
				simulate(t, func(s *site, a, b *database) {
					c := s.dbs["c"]
					history(s, a, b, c)
					if then == "down" {
						defer s.set.Watch().Close()
						<-time.After(6 * time.Second)
						s.must(b.Close())
					}
					s.must(c.pack())
					c.want()
					b.wantMismatch("")
				})
			})
		}
	}
}

func TestReferencesBackThatFitBothSitesConfirmNothing(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=b else=c", "main=a")
		a.put(objects{1: near(), 5: near()})
		b.put(objects{0: far(1, 5), 5: near()})
		s.dbs["c"].put(objects{0: toMain(5)})
		s.must(a.pack())
		a.want(1)
		b.wantMismatch("[else=c]")
	})
}

func TestAMisplacedStorageKeepsTheFewObjectsThatItStillHas(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=a", "main=b", "main=c")
		a.put(objects{1: instance("File")})
		b.put(objects{0: near(1, 2, 3), 1: toFile(1), 2: toFile(2), 3: toFile(3)})
		s.must(a.pack())
		a.want(1)
	})
}
