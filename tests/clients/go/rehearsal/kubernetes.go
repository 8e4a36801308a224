// A client of one API server, which updates and reads a few pods, and follows them by the rules of
// an informer. Importing client-go would add minutes to the linter's run.

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	ownPods            = 10
	kubernetesInterval = 250 * time.Millisecond
	// The API server initializes a resource's watch cache each time that it lists the resource.
	cacheLists = "apiserver_watch_cache_initializations_total{"
)

type kubernetesObject struct {
	Metadata struct {
		ResourceVersion int64 `json:",string"`
	}
	// Set in the status that ends a watch.
	Code    int
	Message string
}

type kubernetesClient struct {
	client *http.Client
	server string
	label  string
}

func (c kubernetesClient) pods(ctx context.Context, method, suffix string, body any) (int64, error) {
	header := http.Header{"Content-Type": {"application/json"}}
	if method == "PATCH" {
		header.Set("Content-Type", "application/merge-patch+json")
	}
	found, err := decode[kubernetesObject](send(ctx, c.client, method, c.url(suffix), header, body))
	return found.Metadata.ResourceVersion, err
}

func (c kubernetesClient) url(suffix string) string {
	return c.server + "/api/v1/namespaces/default/pods" + suffix
}

func (c kubernetesClient) list(ctx context.Context) (int64, error) {
	return c.pods(ctx, "GET", "?labelSelector="+c.label, nil)
}

func (c kubernetesClient) watch(after int64, deliver func(int64)) error {
	query := fmt.Sprintf("?watch=1&allowWatchBookmarks=true&labelSelector=%s&resourceVersion=%d", c.label, after)
	body, err := send(context.Background(), c.client, "GET", c.url(query), http.Header{}, nil)
	if err != nil {
		return err
	}
	defer body.Close()

	for events := json.NewDecoder(body); ; {
		var event struct{ Object kubernetesObject }
		switch err := events.Decode(&event); {
		case err != nil:
			return err
		case event.Object.Code == http.StatusGone:
			return errCompacted
		case event.Object.Code != 0:
			return statusError{event.Object.Code, event.Object.Message}
		}
		deliver(event.Object.Metadata.ResourceVersion)
	}
}

// storeLists returns how often the API server has listed a whole resource from the store.
func (c kubernetesClient) storeLists() int {
	body := must(send(context.Background(), c.client, "GET", c.server+"/metrics", http.Header{}, nil))
	defer body.Close()

	lists := 0
	for lines := bufio.NewScanner(body); lines.Scan(); {
		if sample, isFound := strings.CutPrefix(lines.Text(), cacheLists); isFound {
			_, value, _ := strings.Cut(sample, "} ")
			lists += must(strconv.Atoi(value))
		}
	}
	return lists
}

func (r *rehearsal) startKubernetesClient(m *meter, server string) {
	m.setClients(1)
	transport := &http.Transport{TLSClientConfig: r.tls(root), ForceAttemptHTTP2: true}
	c := kubernetesClient{&http.Client{Transport: transport}, server, m.name}
	name := func(serial int) string { return fmt.Sprintf("%s-%d", m.name, serial%ownPods) }

	for number := range ownPods {
		pod := object{
			"metadata": object{"name": name(number), "labels": object{c.label: ""}},
			"spec":     object{"containers": []object{{"name": "main", "image": "none"}}},
		}
		m.insist(requestTimeout, func(ctx context.Context) error {
			_, err := c.pods(ctx, "POST", "", pod)
			if hasStatus(err, http.StatusConflict) {
				return nil
			}
			return err
		})
	}

	known := c.storeLists()
	if known == 0 {
		panic("the API server has no metric " + cacheLists)
	}
	m.collect = func() {
		lists := c.storeLists()
		m.add(relists, lists-known)
		known = lists
	}

	f := m.follow(c)
	m.startProbe(writing, kubernetesInterval, func(ctx context.Context, serial int) error {
		patch := object{"metadata": object{"annotations": object{"serial": fmt.Sprint(serial)}}}
		revision, err := c.pods(ctx, "PATCH", "/"+name(serial), patch)
		if err == nil {
			f.expect(revision)
		}
		return err
	})
	m.startProbe(reading, kubernetesInterval, func(ctx context.Context, serial int) error {
		_, err := c.pods(ctx, "GET", "/"+name(serial), nil)
		return err
	})
}
