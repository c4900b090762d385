package admin_test

import (
	v1 "encoding/json"
	"encoding/json/v2"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// taggedStructs returns the public structs with JSON tags, with a value in every field.
func taggedStructs() map[reflect.Type]reflect.Value {
	all := make(map[reflect.Type]reflect.Value)
	for _, root := range []any{
		&raidstorage.Status{}, &raidstorage.Difference{}, &raidstorage.Marks{}, &raidstorage.Note{}, &storage.Room{},
		&storage.PackEstimate{}, &archive.Status{}, &archive.ExpireReport{}, &archive.Timeline{}, &archive.VerifyReport{},
		&admin.Status{}, &admin.Message{}, &admin.Request{}, &admin.Clients{}, &admin.Conflicts{}, &admin.Transactions{},
		&admin.UsageState{},
	} {
		fillFields(reflect.ValueOf(root).Elem(), all)
	}
	return all
}

// fillFields sets everything in v to a value that is not zero, and adds the structs that it meets to all.
func fillFields(v reflect.Value, all map[reflect.Type]reflect.Value) {
	filled := func(t reflect.Type) reflect.Value {
		element := reflect.New(t).Elem()
		fillFields(element, all)
		return element
	}
	switch t := v.Type(); {
	case t == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(1e9, 1).UTC()))
	case t.Kind() == reflect.Struct:
		for i := range t.NumField() {
			if f := t.Field(i); f.IsExported() && f.Tag.Get("json") != "-" {
				fillFields(v.Field(i), all)
			}
		}
		all[t] = v
	case t.Kind() == reflect.Pointer:
		v.Set(filled(t.Elem()).Addr())
	case t.Kind() == reflect.Slice:
		v.Set(reflect.Append(v, filled(t.Elem())))
	case t.Kind() == reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(filled(t.Key()), filled(t.Elem()))
	case t.Kind() == reflect.String:
		v.SetString("text")
	case t.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(2)
	case v.CanUint():
		v.SetUint(^uint64(0))
	case v.CanFloat():
		v.SetFloat(0.5)
	}
}

func TestPublicStructsRoundTripInBothVersionsOfJSON(t *testing.T) {
	t.Parallel()
	marshalers := map[string]func(any) ([]byte, error){"v1": v1.Marshal, "v2": func(v any) ([]byte, error) { return json.Marshal(v) }}
	unmarshalers := map[string]func([]byte, any) error{"v1": v1.Unmarshal, "v2": func(b []byte, v any) error { return json.Unmarshal(b, v) }}
	for typ, value := range taggedStructs() {
		if strings.Contains(typ.PkgPath(), "/internal/") && typ != reflect.TypeFor[admin.UsageProgress]() {
			continue
		}
		for writer, marshal := range marshalers {
			text, err := marshal(value.Interface())
			if err != nil {
				t.Errorf("%s cannot write %v: %v", writer, typ, err)
				continue
			}
			for reader, unmarshal := range unmarshalers {
				back := reflect.New(typ)
				if err := unmarshal(text, back.Interface()); err != nil || !reflect.DeepEqual(back.Elem().Interface(), value.Interface()) {
					t.Errorf("%s writes %v as %s, and %s reads %+v: %v", writer, typ, text, reader, back.Elem(), err)
				}
			}
		}
	}
}

func TestStructThatEmbedsAReportKeepsItsFieldsAndNanoseconds(t *testing.T) {
	t.Parallel()
	health := struct {
		archive.Status
		Host string `json:"host"`
	}{archive.Status{Lag: storage.Duration(time.Second)}, "one"}
	text, err := json.Marshal(health)
	if err != nil || !strings.Contains(string(text), `"lag_ns":1000000000,`) || !strings.Contains(string(text), `"host":"one"`) {
		t.Errorf("got %s, %v", text, err)
	}
	if got := fmt.Sprint(health.Lag, health.Lag.Seconds()); got != "1s 1" {
		t.Errorf("the lag prints as %s", got)
	}
}

func TestEveryPublicStructWithJSONTagsIsRoundTripped(t *testing.T) {
	t.Parallel()
	tested := make(map[string]bool)
	for typ := range taggedStructs() {
		tested[path.Base(typ.PkgPath())+"."+typ.Name()] = true
	}
	root, _ := filepath.Glob("../*.go") // the patterns are valid
	below, _ := filepath.Glob("../*/*.go")
	for _, name := range append(root, below...) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.TypeSpec)
			if ok && spec.Name.IsExported() && hasJSONKeys(spec) && !tested[fmt.Sprint(file.Name, ".", spec.Name)] {
				t.Errorf("add %v.%v to taggedStructs", file.Name, spec.Name)
			}
		}
	}
}

func hasJSONKeys(spec *ast.TypeSpec) bool {
	for node := range ast.Preorder(spec) {
		if f, ok := node.(*ast.Field); ok && f.Tag != nil && strings.Contains(f.Tag.Value, "json:") && f.Tag.Value != "`json:\"-\"`" {
			return true
		}
	}
	return false
}

func TestUnknownConditionIsNotReadAsOptimal(t *testing.T) {
	t.Parallel()
	if err := v1.Unmarshal([]byte(`{"condition":"on fire"}`), new(raidstorage.Status)); err == nil {
		t.Error("the status was read")
	}
}
