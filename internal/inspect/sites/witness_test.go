package sites

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func twins() *Map {
	twin := func(name string) Site {
		return Site{Name: name, Databases: []Database{{Name: "main", Storage: name + "1"}, {Name: "catalog", Storage: name + "2"}}}
	}
	return New([]string{"a1", "a2", "b1", "b2"}, []Site{twin("a"), twin("b")})
}

// only returns a reference whose object one of the twins' storages has.
func only(storage string) []Sample {
	has := map[string]bool{"a1": false, "a2": false, "b1": false, "b2": false}
	has[storage] = true
	return []Sample{{Has: has}}
}

func TestWitnessDoesNotClearTheTrueTarget(t *testing.T) {
	for name, samples := range map[string]map[string]Samples{
		"both sites share b2":    {"a1": {"catalog": only("b2")}, "b1": {"catalog": only("b2")}},
		"a2 is another database": {"a1": {"catalog": only("b2"), "files": only("a2")}, "a2": {"main": only("a1")}},
	} {
		if got := twins().Judge("a1", "catalog", func(storage string) Samples { return samples[storage] }); !got.Includes("b2") {
			t.Errorf("%s: the references can mean only %v", name, got.Storages)
		}
	}
}

func TestRenamedClassDoesNotClearTheTrueTarget(t *testing.T) {
	renamed := Sample{Class: "old.Page", Has: map[string]bool{"b2": false}, Unlike: []string{"b2"}}
	samples := Samples{"files": {renamed, renamed, {Class: "app.File", Has: map[string]bool{"b2": true}}}}
	if got := twins().Weigh("a1", "files", samples.Evidence("files")); !got.Includes("b2") {
		t.Errorf("the references can mean only %v", got.Storages)
	}
}

// The objects that a1 refers to are not in its declared catalog a2, but fit b2.
func TestTwinSiteIsClearedOnlyIfItsCatalogIsItsOwn(t *testing.T) {
	for name, c := range map[string]struct {
		has  map[string]bool // the object that b1 refers to
		want []string
	}{
		"a2 has lost objects":    {map[string]bool{"a1": false, "a2": false, "b2": true}, []string{"a2"}},
		"the lines are swapped":  {map[string]bool{"a1": false, "a2": true, "b2": false}, []string{"a2", "b2"}},
		"both catalogs fit b1":   {map[string]bool{"a1": false, "a2": true, "b2": true}, []string{"a2", "b2"}},
		"a2 could not be read":   {map[string]bool{"a1": false, "b2": true}, []string{"a2", "b2"}},
		"both have lost objects": {map[string]bool{"a1": false, "a2": false, "b2": false}, []string{"a2", "b2"}},
	} {
		samples := map[string]Samples{
			"a1": {"catalog": {{Has: map[string]bool{"a2": false, "b1": false, "b2": true}}}},
			"a2": {"main": {{Has: map[string]bool{"a1": true, "b1": true}}}},
			"b1": {"catalog": {{Has: c.has}}},
		}
		got := twins().Judge("a1", "catalog", func(storage string) Samples { return samples[storage] })
		if diff := cmp.Diff(c.want, got.Storages); diff != "" {
			t.Errorf("%s: the references can mean (-want +got):\n%s", name, diff)
		}
	}
}
