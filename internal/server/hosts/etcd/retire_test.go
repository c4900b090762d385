//go:build interop

package etcd_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestRetireEmptiesTheStoreOfOneMirrorAndKeepsEveryKindOfState(t *testing.T) {
	t.Parallel()
	ctx, endpoints := t.Context(), urls(startNodes(t, 1))
	term := take(t, open(t, etcd.Options{Endpoints: endpoints, Cluster: "c"}))
	keys, notes := []string{"epoch", "record", "marks", "acknowledged"}, statekinds.Notes(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles)
	shop, neighbor := term.Register("shop"), term.Register("shop2")
	first := raidstorage.Membership{Epoch: 1}
	_, err := shop.Reserve(ctx, raidstorage.Marks{OID: 7}, raidstorage.Marks{})
	testutil.Must(t, errors.Join(err, shop.CompareAndSet(ctx, first), neighbor.CompareAndSet(ctx, first), shop.(raidstorage.Noter).Note(ctx, raidstorage.Note{Epoch: 1})))
	for _, name := range notes {
		testutil.Must(t, shop.(raidstorage.Notebook).WriteNote(ctx, name, []byte("1")))
		keys = append(keys, "notes/"+name)
	}
	term.(interface{ Prefetch(context.Context) }).Prefetch(ctx)

	testutil.Must(t, term.(interface {
		Retire(context.Context, string) error
	}).Retire(ctx, "shop"))

	for _, name := range notes {
		if note, err := shop.(raidstorage.Notebook).ReadNote(ctx, name); note != nil || err != nil {
			t.Errorf("the note %s is %s (%v)", name, note, err)
		}
	}
	if from, err := shop.Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{}); from.OID != 0 || err != nil {
		t.Errorf("the marks are %v (%v)", from, err)
	}
	testutil.Must(t, errors.Join(shop.CompareAndSet(ctx, first), neighbor.CompareAndSet(ctx, raidstorage.Membership{Epoch: 2})))
	for _, key := range keys {
		encoded := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "/zeoraid/c/retired/shop/%d/%s", term.Number(), key))
		r, err := http.Post(endpoints[0]+"/v3/kv/range", "application/json", strings.NewReader(`{"key":"`+encoded+`"}`))
		testutil.Must(t, err)
		answer, err := io.ReadAll(r.Body)
		if testutil.Must(t, errors.Join(err, r.Body.Close())); !strings.Contains(string(answer), `"value"`) {
			t.Errorf("%s was not kept: %s", key, answer)
		}
	}
}
