package raidstorage

import (
	"reflect"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// fill sets all of v to values other than zero. Every string is "b", so that it names the only member.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString("b")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		value := reflect.New(v.Type().Elem()).Elem()
		fill(value)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf("b"), value)
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			v.Set(reflect.ValueOf(time.Unix(1, 0)))
			return
		}
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

func TestEveryFieldOfTheStoredRecordSurvivesAnUpdate(t *testing.T) {
	t.Parallel()
	var stored Membership
	fill(reflect.ValueOf(&stored).Elem())
	stored.Joining = "" // never set
	if diff := cmp.Diff(stored, membershipOf(stored).stored()); diff != "" {
		t.Errorf("(-loaded +stored):\n%s", diff)
	}
}

func TestEveryFactAboutABackendSurvivesARestart(t *testing.T) {
	t.Parallel()
	var record membership
	fill(reflect.ValueOf(&record.Backends).Elem())
	if diff := cmp.Diff(record.Backends, membershipOf(record.stored()).Backends); diff != "" {
		t.Errorf("(-stored +loaded):\n%s", diff)
	}
}

func TestNothingIsKeptAboutAFormerMember(t *testing.T) {
	t.Parallel()
	var stored Membership
	fill(reflect.ValueOf(&stored).Elem())
	removed := membershipOf(stored)
	removed.Backends.Reconcile(nil)
	stored.Members, stored.InSync = nil, nil // as released versions have removed it
	for _, record := range []*membership{removed, membershipOf(stored)} {
		record = membershipOf(record.stored())
		record.Backends.Reconcile([]roster.Member{{Name: "b"}})
		if diff := cmp.Diff(roster.Roster{{Name: "b", New: true}}, record.Backends); diff != "" {
			t.Errorf("a later backend of the same name (-want +got):\n%s", diff)
		}
	}
}
