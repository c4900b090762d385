package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// handWritten returns a configuration in a random style.
func handWritten(r *rand.Rand, dir string) string {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	sections := []string{"<zeo>\naddress 127.0.0.1:0\n</zeo>", pick("", "<site old>\ndatabase main 1\n</site>"),
		pick("<raidstorage 1>", "<RaidStorage>") + "\n<filestorage first>\npath $HERE/a.fs\nblob-dir $HERE/a\n</filestorage>\n" +
			pick("<mappingstorage third/>", "<filestorage Main>\npath $HERE/b.fs\nblob-dir $HERE/b\n</FileStorage >") +
			pick("", "\nread-policy primary-first") + "\n</raidstorage>"}
	r.Shuffle(len(sections), func(i, j int) { sections[i], sections[j] = sections[j], sections[i] })
	ends := [][]string{{"\n"}, {"\r\n"}, {"\n", "\r\n"}, {"\r"}}[r.IntN(4)]
	text := pick("", "\ufeff") + "%define HERE " + dir
	for line := range strings.SplitSeq(strings.Join(sections, "\n"), "\n") {
		if r.IntN(4) == 0 {
			text += pick(ends...) + pick("", "\t", "# </raidstorage>", "  #<site old> für später")
		}
		text += pick(ends...) + pick("", "  ", "\t", " \t") + line + pick("", "", " ", "\t")
	}
	return text + pick("", ends[0], ends[0]+"# the end")
}

func TestAddOnlyInsertsIntoFilesAsPeopleWriteThem(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, r := dir+"/zeoraid.conf", rand.New(rand.NewPCG(seeded.Seed(t), 0))
	testutil.Must(t, os.Mkdir(dir+"/c $HERE", 0o700)) // or the name would look mistyped
	additions := map[string]config.Addition{
		"add backend":               {Kind: config.AddBackend, Places: []string{dir + "/c $HERE"}},
		"add backup":                {Kind: config.AddBackup, Places: []string{dir + "/archive"}},
		"adding a storage":          {Kind: config.AddDatabase, Mirror: "Shop", Places: []string{dir + "/d", dir + "/e"}},
		"database shop of site old": {Kind: config.AddDatabase, Mirror: "shop", Site: "old", Database: "shop", Places: []string{dir + "/d", dir + "/e"}},
	}
	for range seeded.Size(5, 60) {
		text := handWritten(r, dir)
		writeText(t, path, text)
		old, err := config.Load(path, config.Options{})
		testutil.Must(t, err)
		for want, a := range additions {
			edit, cfg, err := config.Add(path, text, "", a)
			if err != nil {
				t.Fatalf("%s: %v in %q", want, err, text)
			}
			d := config.Diff(old, cfg)
			declared := a.Site != "" || a.Kind == config.AddDatabase && old.Sites != nil
			if len(d.Changes)+len(d.Fixed) != 1 || !strings.Contains(fmt.Sprint(d), want) || (len(d.Sites) == 1) != declared {
				t.Fatalf("%s: the difference is %+v in %q", want, d, edit.Text)
			}
			rest, eol := edit.Text, regexp.MustCompile("\r\n|\r|\n").FindString(text)
			for _, v := range edit.Insertions {
				rest = strings.Replace(rest, strings.ReplaceAll(v.Text, "\n", eol), "", 1)
			}
			if rest != text && (rest != text+eol || strings.HasSuffix(text, eol)) {
				t.Fatalf("%s: %q has become %q", want, text, edit.Text)
			}
		}
	}
}
