package siblings_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// declare takes each site as NAME=STORAGE pairs. The references of far have the name "else".
func (s *site) declare(sections ...string) {
	var all []sites.Site
	for i, section := range sections {
		site := sites.Site{Name: fmt.Sprint("site", i), Line: "[" + section + "]"}
		for line := range strings.FieldsSeq(section) {
			name, storage, _ := strings.Cut(line, "=")
			site.Databases = append(site.Databases, sites.Database{Name: name, Storage: storage, Line: "[" + line + "]"})
		}
		all = append(all, site)
	}
	s.set.Declare(sites.New([]string{"a", "b", "c"}, all))
}

func (s *site) declareRightly() { s.declare("else=a main=b", "else=c") }

// wantMismatch checks the line that the status names, or that there is none.
func (db *database) wantMismatch(line string) {
	db.T.Helper()
	got := ""
	for _, w := range db.Status().Warnings {
		if w.Kind == "site-mismatch" {
			got, _, _ = strings.Cut(w.Message, ":")
		}
	}
	if got != line {
		db.T.Errorf("mirror %s warns of the line %q, want %q", db.name, got, line)
	}
}

func TestAnotherSiteLosesItsGarbageOnceItIsDeclared(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		c := s.dbs["c"]
		a.put(objects{1: near()})
		b.put(objects{0: far(1)})
		c.put(objects{1: near()})
		if advice := c.packed().Advice; !strings.Contains(advice, "<site>") {
			s.Errorf("the advice is %q", advice)
		}
		c.want(1)
		s.declareRightly()
		s.must(c.pack())
		if advice := a.packed().Advice; advice != "" {
			s.Errorf("the advice is %q", advice)
		}
		a.want(1)
		c.want()
		b.wantMismatch("")
	})
}

func TestNoFaultOfAnotherSiteHoldsUpAPack(t *testing.T) {
	for name, fault := range map[string]func(*database){
		"down":      func(c *database) { c.Backend("b1").CutOff(); c.Backend("b2").CutOff() },
		"closed":    func(c *database) { _ = c.Close() },
		"encrypted": func(c *database) { c.put(objects{0: ".eabcdef"}) },
		"damaged":   func(c *database) { c.put(objects{0: near(1), 1: near()}); mirrorfixture.CopyDamagedRoot(c.T, c.Mirror) },
		"voted":     func(c *database) { c.vote(near()) },
		"slow": func(c *database) {
			for _, name := range []string{"b1", "b2"} {
				c.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Delay: time.Hour})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				s.declareRightly()
				a.put(objects{1: near(), 2: near()})
				b.put(objects{0: far(1)})
				fault(s.dbs["c"])
				began := time.Now()
				s.must(a.pack())
				if a.want(1); time.Since(began) > 6*time.Second {
					s.Errorf("the pack took %v", time.Since(began))
				}
			})
		})
	}
}

// Without rule K20: A typing mistake in a <site> section makes the pack remove a moved item.
func TestAMistakeInADeclarationRemovesNothing(t *testing.T) {
	for name, c := range map[string]struct {
		sections []string
		line     string
	}{
		"forgotten target":   {[]string{"main=b", "main=c"}, "[main=b]"},
		"forgotten referrer": {[]string{"else=a", "main=c"}, ""},
		"mistyped name":      {[]string{"main=b esle=a", "main=c"}, "[main=b esle=a]"},
		"capitalized name":   {[]string{"main=b Else=a", "main=c"}, "[Else=a]"},
		"quoted name":        {[]string{`main=b "else"=a`, "main=c"}, `["else"=a]`},
		"mistyped storage":   {[]string{"main=b else=c"}, "[else=c]"},
		"swapped in a site":  {[]string{"main=a else=b", "main=c"}, "[else=b]"},
		"swapped sites":      {[]string{"main=b else=c", "main=a"}, "[else=c]"},
		"wrong section":      {[]string{"main=b", "main=c else=a"}, "[main=b]"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				s.declare(c.sections...)
				a.put(objects{1: near(), 2: near()})
				b.put(objects{0: far(1)})
				if advice := a.packed().Advice; advice == "" || !strings.HasPrefix(advice, c.line) {
					s.Errorf("the advice is %q", advice)
				}
				a.want(1)
				b.wantMismatch(c.line)
			})
		})
	}
}

func TestAWrongStorageWithMostOfTheOIDsRemovesNothing(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=b else=c")
		a.put(objects{1: near(), 2: near(), 3: near()})
		b.put(objects{0: far(1, 1, 2), 1: far(2), 2: far(3)})
		s.dbs["c"].put(objects{1: near(), 2: near()})
		s.must(a.pack())
		a.want(1, 2, 3)
	})
}

func TestTheClassShowsAWrongStorageWithEqualOIDs(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=b else=c", "main=a")
		a.put(objects{1: "\x80\x03capp\nFile\n.\x80\x03}."})
		b.put(objects{0: toFile(1)})
		s.dbs["c"].put(objects{1: "\x80\x03capp\nOrder\n.\x80\x03}."})
		s.must(a.pack())
		a.want(1)
		b.wantMismatch("[else=c]")
	})
}

func TestMissingObjectsOfAHealthySiteAreNoContradiction(t *testing.T) {
	for name, history := range map[string]func(s *site, a, b *database){
		"an old reference dangles": func(s *site, a, b *database) {
			a.put(objects{1: near()})
			b.put(objects{0: far(1, 1), 1: far(2)})
		},
		"half of a cycle is packed": func(s *site, a, b *database) {
			a.put(objects{1: strings.Replace(far(1), "else", "main", 1)})
			b.put(objects{1: far(1)})
			s.must(errors.Join(b.pack(), a.pack()))
			a.want()
			b.want(1)
			b.put(objects{0: far(2)}) // with a dangling reference, the removed object would make a majority
		},
		"the creation was undone": func(s *site, a, b *database) {
			a.undo(a.put(objects{1: near()}))
			b.undo(b.put(objects{0: far(1)}))
		},
		"the object is being committed": func(s *site, a, b *database) {
			a.vote(near())
			b.put(objects{0: far(1)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				c := s.dbs["c"]
				s.declareRightly()
				c.put(objects{1: near(), 2: near()})
				history(s, a, b)
				s.must(c.pack())
				c.want()
				b.wantMismatch("")
			})
		})
	}
}

func TestAMistakeShowsWithoutAPackUntilItIsGone(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		defer s.set.Watch().Close()
		s.declare("main=b esle=a", "main=c")
		synctest.Wait()
		a.put(objects{1: near()})
		b.put(objects{0: far(1)})
		<-time.After(6 * time.Second)
		b.wantMismatch("[main=b esle=a]")
		s.declareRightly()
		synctest.Wait()
		b.wantMismatch("")

		s.declare("main=b", "main=a", "main=c") // the site gives up its second database
		b.put(objects{0: near()})
		s.must(b.pack())
		<-time.After(6 * time.Minute)
		b.wantMismatch("")
	})
}

func TestARestartDoesNotSurveyAnotherSiteAgain(t *testing.T) {
	simulateWith(t, (*database).keepNotes, func(s *site, a, b *database) {
		c, watch := s.dbs["c"], s.set.Watch()
		for range 50 {
			c.put(objects{0: near()})
		}
		<-time.After(6 * time.Minute)
		s.must(watch.Close())
		s.restart(false)
		s.declareRightly()
		a.put(objects{1: near()})
		before := c.countReads()
		if s.must(a.pack()); c.countReads() > before+1 {
			s.Errorf("the pack has read %d transactions of another site", c.countReads()-before)
		}
	})
}

// The pack does not read c, so it cannot know which objects of b are in use.
func TestAPathThroughASharedStorageKeepsItsEnd(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=a", "main=c")
		a.put(objects{1: near()})
		b.put(objects{2: far(1)})
		s.dbs["c"].put(objects{0: far(2)})
		s.must(errors.Join(b.pack(), a.pack()))
		a.want(1)
	})
}

func TestAMixedMirrorWithoutItsFileCollectsOnlyIfNothingRefersToIt(t *testing.T) {
	simulateWith(t, func(db *database) { db.MakeZEOLike("b2") }, func(s *site, a, b *database) {
		c := s.dbs["c"]
		s.declareRightly()
		b.put(objects{0: far(1)})
		for _, db := range []*database{a, c} {
			db.put(objects{0: near(), 1: near()})
			s.must(db.Disable(s.Context(), "b1", "test"))
		}
		mirrorfixture.WantErr[*storage.UnavailableError](s.T, "pack", a.pack())
		a.want(1)
		s.must(c.pack())
		_, err := c.LoadBefore(s.Context(), 1, storage.MaxTID)
		mirrorfixture.WantErr[*storage.NotFoundError](s.T, "load of garbage", err)
	})
}

func TestReferencesThatWerePackedAwayDoNotHideAMistake(t *testing.T) {
	for _, deleted := range []storage.OID{1, 500} { // 500 displace the remaining one from the sample
		t.Run(deleted.String(), func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				items, references := objects{1: near()}, objects{0: far(1)}
				for i := range deleted {
					items[10+i], references[10+i] = near(), far(10+i)
				}
				a.put(items)
				b.put(references)
				s.must(errors.Join(a.pack(), b.pack(), a.pack()))
				s.declare("main=b else=c")
				s.must(a.pack())
				a.want(1)
			})
		})
	}
}

func TestAFailedReferrerCountsOnlyIfItHasContradictedItsSite(t *testing.T) {
	simulateWith(t, (*database).keepNotes, func(s *site, a, b *database) {
		c := s.dbs["c"]
		a.put(objects{1: near()})
		b.put(objects{0: far(1)})
		c.put(objects{2: near()})
		s.must(s.set.Watch().Close()) // without sites, both remember b
		s.declare("main=b", "else=a", "main=c")
		s.must(a.pack())
		s.restart(false)
		s.declare("main=b", "else=a", "main=c")
		s.must(errors.Join(b.Close(), a.pack(), c.pack()))
		a.want(1)
		c.want()
	})
}

func TestASiblingThatFailsDuringThePackDegradesNoBackend(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		a.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Times: 1})
		if a.pack() == nil {
			s.Fatal("the pack has not failed")
		}
		a.put(objects{0: near()})
		a.before(storagetest.CallStagePack, func() { _ = b.Close() })
		err := a.pack()
		if a.WantInSync("b1", "b2"); err != nil {
			s.Error(err)
		}
	})
}

func TestAHungFileOfAnotherSiteBlocksNeitherASearchNorAStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, hung := &site{T: t, set: siblings.NewSet()}, storagetest.Faulty(memstorage.New("c"))
		hung.Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.HangHard})
		defer hung.Release()
		s.declareRightly()
		s.set.Opened(map[string]storage.Storage{"a": memstorage.New("a"), "b": memstorage.New("b"), "c": hung})
		watch, began := s.set.Watch(), time.Now()
		search, err := s.set.Of("a").Search(t.Context(), 1, []storage.OID{1})
		s.must(errors.Join(err, watch.Close()))
		if took := time.Since(began); len(search.Garbage()) != 1 || took > 10*time.Second {
			t.Errorf("after %v, the garbage is %v", took, search.Garbage())
		}
	})
}
