package raidstorage

import (
	"reflect"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// A scrub resumes from a public report, so a field that a conversion drops would be lost.
func TestReportSurvivesConversion(t *testing.T) {
	t.Parallel()
	var public VerifyReport
	fillDistinct(t, reflect.ValueOf(&public).Elem(), new(int))
	if diff := cmp.Diff(public, publicReport(public.internal())); diff != "" {
		t.Errorf("public report (-before +after):\n%s", diff)
	}
	var internal verify.Report
	fillDistinct(t, reflect.ValueOf(&internal).Elem(), new(int))
	if after := publicReport(internal).internal(); !reflect.DeepEqual(internal, after) { // BlobList.Equal could miss a new field
		t.Errorf("internal report: got %+v, want %+v", after, internal)
	}
}

func TestReportConstantsMatch(t *testing.T) {
	t.Parallel()
	kinds := map[FindingKind]verify.FindingKind{
		FindingTransaction: verify.TransactionMissing, FindingMetadata: verify.MetadataDiffers, FindingMissing: verify.RecordMissing,
		FindingRecord: verify.RecordDiffers, FindingBlob: verify.BlobMissing, FindingObject: verify.ObjectDiffers, FindingUnreadable: verify.Unreadable,
		FindingArchive: verify.ArchiveDiffers,
	}
	for public, internal := range kinds {
		if string(public) != string(internal) {
			t.Errorf("kind %q is %q in package verify", public, internal)
		}
	}
	for public, internal := range map[VerifyPhase]verify.VerifyPhase{VerifyLog: verify.PhaseLog, VerifyObjects: verify.PhaseObjects} {
		if string(public) != string(internal) {
			t.Errorf("phase %q is %q in package verify", public, internal)
		}
	}
}

// fillDistinct sets every part of v to a nonzero value, and to a distinct one where its type allows.
func fillDistinct(t *testing.T, v reflect.Value, counter *int) {
	*counter++
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(int64(*counter), 0)))
	case v.CanInt():
		v.SetInt(int64(*counter))
	case v.CanUint():
		v.SetUint(uint64(*counter))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(strconv.Itoa(*counter))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillDistinct(t, v.Elem(), counter)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillDistinct(t, v.Index(0), counter)
	case v.Kind() == reflect.Map:
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fillDistinct(t, key, counter)
		fillDistinct(t, value, counter)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			// A finding's field archived survives as a count, in Archives.Restorable. Only a pending one needs unread.
			if name := v.Type().Field(i).Name; name != "archived" && name != "unread" {
				fillDistinct(t, v.Field(i), counter)
			}
		}
	case v.CanFloat():
		v.SetFloat(0.5)
	default:
		t.Fatalf("cannot fill a %v", v.Type())
	}
}
