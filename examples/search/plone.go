package main

import (
	"errors"
	"fmt"
	"html"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// findSite returns the Plone site with an id.
func findSite(tx *storage.Tx, id string) (storage.OID, error) {
	site, _, err := zodb.Lookup(tx, 0, "Application/"+id)
	if err != nil {
		return 0, err
	}
	ref, ok := site.(zodb.Ref)
	if !ok || ref.Database != "" {
		return 0, fmt.Errorf("the database has no site %q", id)
	}
	return ref.OID, nil
}

// read fills p from the object p.OID, unless that is not content but one of the site's tools.
func (p *page) read(tx *storage.Tx) (isContent bool, _ error) {
	o, err := zodb.Get(tx, p.OID)
	if err != nil || o.Attr("_plone.uuid") == nil {
		return false, err
	}
	p.Title, _ = zodb.Text(o.Attr("title"))
	p.Text, _ = zodb.Text(o.Attr("description"))
	if blocks, ok := o.Attr("blocks").(*zodb.Dict); ok { // of the Volto editor
		for _, block := range blocks.Pairs {
			text, _ := zodb.Text(item(block.Value, "plaintext"))
			p.Text += " " + text
		}
	}
	return true, errors.Join(p.readRichText(tx, o), p.readChildren(tx, o))
}

func (p *page) readRichText(tx *storage.Tx, o *zodb.Object) error {
	value, _ := o.Attr("text").(*zodb.Instance)
	ref, ok := value.Attr("_raw_holder").(zodb.Ref)
	if !ok || ref.Database != "" {
		return nil
	}
	holder, err := zodb.Load(tx, ref)
	if err != nil {
		return err
	}
	markup, _ := zodb.Text(holder.Attr("value"))
	p.Text += " " + withoutTags(markup)
	return nil
}

func (p *page) readChildren(tx *storage.Tx, o *zodb.Object) error {
	ref, ok := o.Attr("_tree").(zodb.Ref)
	if !ok {
		return nil
	}
	tree, err := zodb.OpenTree(tx, ref.OID)
	if err != nil {
		return err
	}
	p.Children = make(map[string]storage.OID)
	for entry, err := range tree.From(nil) {
		if err != nil {
			return err
		}
		if child, ok := entry.Value.(zodb.Ref); ok && child.Database == "" {
			p.Children[fmt.Sprint(entry.Key)] = child.OID
		}
	}
	return nil
}

// item returns the value of key, or nil unless dict is a dict that has it.
func item(dict any, key string) any {
	d, _ := dict.(*zodb.Dict)
	value, _ := d.Get(key)
	return value
}

func withoutTags(markup string) string {
	var plain strings.Builder
	for markup != "" {
		text, tag, _ := strings.Cut(markup, "<")
		plain.WriteString(html.UnescapeString(text))
		tag, markup, _ = strings.Cut(tag, ">")
		switch name, _, _ := strings.Cut(strings.TrimPrefix(tag, "/"), " "); name {
		case "a", "b", "code", "em", "i", "s", "span", "strong", "sub", "sup", "u": // can be within a word
		default:
			plain.WriteByte(' ')
		}
	}
	return strings.Join(strings.Fields(plain.String()), " ")
}
