package release

import (
	"os"
	"regexp"
	"testing"
)

func TestParse(t *testing.T) {
	t.Parallel()
	const suffix = "20261223185857-d24385170000"
	for module, want := range map[string]string{
		"":                         Next + "-dev",
		"(devel)":                  Next + "-dev",
		"v0.0.0-" + suffix:         Next + "-dev",
		"v0.2.1-0." + suffix:       Next + "-dev",
		"v0.2.0":                   "0.2.0",
		"v10.2.3+dirty":            "10.2.3",
		"v10.2.3-rc.1":             "10.2.3-rc.1",
		"v10.2.4-0." + suffix:      "10.2.4-dev",
		"v10.2.4-rc.1.0." + suffix: "10.2.4-rc.1-dev",
	} {
		if got := Parse(module).String(); got != want {
			t.Errorf("Parse(%q) = %s, want %s", module, got, want)
		}
	}
}

func TestNextMatchesChangelog(t *testing.T) {
	t.Parallel()
	changelog, err := os.ReadFile("../../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	if m := regexp.MustCompile(`(?m)^## (\S+)`).FindStringSubmatch(string(changelog)); m == nil || m[1] != Next {
		t.Errorf("the newest section of CHANGELOG.md is %q, but Next is %s", m, Next)
	}
}
