package archive_test

import (
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storagetest"
)

// FuzzManifest replaces a part of a base's manifest. The manifest's copy must make up for that. An archive of release 0.3.0
// has no copies, so a restore may fail there, but must not yield another log. Expiry must not harm what is restorable.
func FuzzManifest(f *testing.F) {
	for field := range uint8(8) {
		for _, value := range []string{`null`, `-1`, `"0000000000000000"`, `"ffffffffffffffff"`, `"../x"`, `[]`, `[{}]`} {
			f.Add(field, value, false)
		}
		f.Add(field, `0`, true)
	}
	values := regexp.MustCompile(`(?s)": ("[^"]*"|\d+|\[.*\])`)
	f.Fuzz(func(t *testing.T, field uint8, value string, hasCopy bool) {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, archive.Options{})
			s.commit(s.db, "first", "attachment")
			s.commit(s.db, "in the base")
			s.ok(s.sync(s.db, "site"))
			s.commit(s.db, "after the base", "replacement")
			s.ok(s.sync(s.db, "site"))
			if !hasCopy {
				s.removeCopies()
			}

			key := s.store.keys("manifest.json")[0]
			text := string(s.store.snapshot()[key].data)
			places := [][2]int{{0, len(text)}} // the whole text, and each value
			for at := 0; ; {
				found := values.FindStringSubmatchIndex(text[at:])
				if found == nil {
					break
				}
				places = append(places, [2]int{at + found[2], at + found[3]})
				at += found[2]
			}
			place := places[int(field)%len(places)]
			text = text[:place[0]] + value + text[place[1]:]
			s.store.set(key, []byte(text))

			want, err := storagetest.Log(s.Context(), s.db)
			s.ok(err)
			isRestorable := func() bool {
				db, err := s.restore(archive.Target{})
				if err != nil {
					return false
				}
				got, err := storagetest.Log(s.Context(), db)
				if diff := cmp.Diff(got, want); err != nil || diff != "" {
					s.Fatalf("with the manifest\n%s\nthe restore differs (-got +want): %v\n%s", text, err, diff)
				}
				return true
			}
			before := isRestorable()
			_, _ = s.open().Timelines(s.Context()) // these may fail, but must not panic
			_, _ = s.open().Verify(s.Context(), archive.VerifyOptions{})
			pass(3 * time.Hour)
			_, _ = s.open().Expire(s.Context(), archive.ExpireOptions{Retention: time.Hour})
			if after := isRestorable(); hasCopy && !before || before && !after {
				s.Errorf("with the manifest\n%s\nrestorable: %t, and after an expiry: %t", text, before, after)
			}
		})
	})
}
