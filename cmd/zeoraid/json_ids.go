package main

// The library, stored files and hosts encode tids and oids as numbers, which jq and JavaScript round. This file
// converts them where a command prints them.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// hexIDs is a value whose JSON has 16 hex digits for each [storage.TID] and [storage.OID].
type hexIDs struct{ value any }

// MarshalJSON implements [json.Marshaler].
func (h hexIDs) MarshalJSON() ([]byte, error) {
	text, err := json.Marshal(h.value)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var doc any
	if err := decoder.Decode(&doc); err != nil {
		return nil, err
	}
	return json.Marshal(replaceIDs(doc, reflect.TypeOf(h.value)))
}

// replaceIDs converts the ids in doc, which is the decoded JSON of a value of type t.
func replaceIDs(doc any, t reflect.Type) any {
	switch t.Kind() {
	case reflect.Pointer:
		return replaceIDs(doc, t.Elem())
	case reflect.Slice, reflect.Array:
		items, _ := doc.([]any)
		for i, item := range items {
			items[i] = replaceIDs(item, t.Elem())
		}
	case reflect.Map:
		members, _ := doc.(map[string]any)
		for key, member := range members {
			members[key] = replaceIDs(member, t.Elem())
		}
	case reflect.Struct:
		members, _ := doc.(map[string]any)
		for _, field := range reflect.VisibleFields(t) {
			key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			key = cmp.Or(key, field.Name)
			if member, ok := members[key]; ok {
				members[key] = replaceIDs(member, field.Type)
			}
		}
	}
	number, ok := doc.(json.Number)
	if ok && (t == reflect.TypeFor[storage.TID]() || t == reflect.TypeFor[storage.OID]()) {
		id, _ := strconv.ParseUint(number.String(), 10, 64) // it was encoded from a uint64
		return fmt.Sprintf("%016x", id)
	}
	return doc
}
