package sites

import (
	"slices"
	"testing"
)

// No sample may have been taken yet, so the lack of evidence clears only the storages of other sites (rule K20).
func TestNameThatASiteLacksCanMeanAnyRelatedStorage(t *testing.T) {
	t.Parallel()
	m := New([]string{"a1", "a2", "b1", "forgotten"}, []Site{
		{Databases: []Database{{Name: "main", Storage: "a1"}, {Name: "catalog", Storage: "a2"}}},
		{Databases: []Database{{Name: "main", Storage: "b1"}}},
	})
	if got := m.Resolve("a1", "files"); got.Certain || !slices.Equal(got.Storages, []string{"a2", "forgotten"}) {
		t.Errorf("the references can mean %+v", got)
	}
}
