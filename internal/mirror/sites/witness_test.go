package sites

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The objects that a1 refers to are not in its declared catalog a2, but fit b2.
func TestTwinSiteIsClearedOnlyIfItsCatalogIsItsOwn(t *testing.T) {
	twin := func(name string) Site {
		return Site{Name: name, Databases: []Database{{Name: "main", Storage: name + "1"}, {Name: "catalog", Storage: name + "2"}}}
	}
	m := New([]string{"a1", "a2", "b1", "b2"}, []Site{twin("a"), twin("b")})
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
			"b1": {"catalog": {{Has: c.has}}},
		}
		got := m.Judge("a1", "catalog", func(storage string) Samples { return samples[storage] })
		if diff := cmp.Diff(c.want, got.Storages); diff != "" {
			t.Errorf("%s: the references can mean (-want +got):\n%s", name, diff)
		}
	}
}
