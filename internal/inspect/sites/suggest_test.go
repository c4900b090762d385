package sites

import (
	"slices"
	"strings"
	"testing"
)

func TestSuggestionGuessesNoStorage(t *testing.T) {
	t.Parallel()
	intranet := []Site{{Name: "4", Line: "f:1", Databases: []Database{{Name: "main", Storage: "1"}}}}
	for name, c := range map[string]struct {
		declared []Site
		refs     string // FROM NAME HOLDER..., separated by commas
		unread   string
		want     string // without comments and the key
	}{
		"unique":                {refs: "1 files 2, 2 root 1", want: "<site 1> root 1 files 2 <site 3> main 3 <site 4> main 4"},
		"swapped names":         {refs: "1 1 2, 2 2 1, 3 main 4", want: "<site 1> 2 1 1 2 <site 3> 3 3 main 4"},
		"twins":                 {refs: "1 files 2 3 4, 2 root 1 3 4, 3 files 1 2 4, 4 root 1 2 3", want: "<site 1> root 1 files CHOOSE FROM 2, 4 <site 3> root 3 files CHOOSE FROM 2, 4"},
		"candidate comes first": {refs: "3 files 1 2", want: "<site 3> main 3 files CHOOSE FROM 1, 2 <site 4> main 4"},
		"member is a candidate": {refs: "1 files 2, 2 root 1 3", want: "<site 1> files 2 root CHOOSE FROM 1, 3 <site 4> main 4"},
		"candidate has a site":  {refs: "1 a 2 3, 2 b 4", want: "<site 1> main 1 a CHOOSE FROM 2, 3"},
		"candidate is written":  {refs: "1 a 2 4, 3 b 1 2", want: "<site 1> b 1 a CHOOSE FROM 2, 4"},
		"elimination":           {refs: "1 a 2 3, 1 b 3", want: "<site 1> main 1 b 3 a 2 <site 4> main 4"},
		"forgotten target":      {declared: intranet, refs: "1 files 2", want: "<site 4> main 1 files 2 <site 3> main 3 <site 4-2> main 4"},
		"forgotten referrer":    {declared: intranet, refs: "2 main 1", want: "<site 4> main 1 2 2 <site 3> main 3 <site 4-2> main 4"},
		"declared neighbor":     {declared: intranet, refs: "2 files 1 4", want: "<site 2> main 2 files 4 <site 3> main 3"},
		"other server":          {refs: "1 main", want: "<site 1> 1 1 <site 2> main 2 <site 3> main 3 <site 4> main 4"},
		"unread rival":          {refs: "1 files 2", unread: "3", want: "<site 1> main 1 files CHOOSE FROM 2, 3 <site 4> main 4"},
		"only an unread one":    {refs: "1 files", unread: "3", want: "<site 1> main 1 files CHOOSE FROM 3 <site 2> main 2 <site 4> main 4"},
		"odd names":             {refs: "1 $a 2, 1 \x1b 3", want: `<site 1> main 1 UNSUPPORTED NAME "\x1b" 3 $$a 2 <site 4> main 4`},
	} {
		storages, surveys := []string{"1", "2", "3", "4"}, make(map[string]Survey)
		for _, s := range storages {
			surveys[s] = Survey{Samples: make(Samples), Unread: s == c.unread}
		}
		for ref := range strings.SplitSeq(c.refs, ",") {
			words, has := strings.Fields(ref), make(map[string]bool)
			for _, s := range storages {
				has[s] = slices.Contains(words[2:], s)
			}
			delete(has, c.unread)
			surveys[words[0]].Samples[words[1]] = []Sample{{Has: has}}
		}
		s := New(storages, c.declared).Suggest(surveys)
		lines := slices.DeleteFunc(s.Lines, func(line string) bool { return strings.Contains(line, "#") || line == "</site>" })
		if got := strings.ReplaceAll(strings.Join(lines, " "), "  database ", ""); got != c.want || s.Ambiguous != strings.Contains(got, "CHOOSE") {
			t.Errorf("%s: ambiguous %v\n got %s\nwant %s", name, s.Ambiguous, got, c.want)
		}
	}
}

func TestSuggestionExplainsHowToChooseADeclaredStorage(t *testing.T) {
	t.Parallel()
	declared := []Site{{Name: "shop", Line: "f:1", Databases: []Database{{Name: "main", Storage: "1"}}}}
	surveys := map[string]Survey{"2": {Samples: Samples{"main": {{Has: map[string]bool{"1": true, "3": true}}}}}}
	got := strings.Join(New([]string{"1", "2", "3"}, declared).Suggest(surveys).Lines, "\n")
	if want := "storage 1, merge this section into the one at f:1.\n  database main CHOOSE FROM 1, 3"; !strings.Contains(got, want) {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
