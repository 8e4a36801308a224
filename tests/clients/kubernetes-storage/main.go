// Writes or lists Secrets through the storage layer of the Kubernetes API server.
//
//	program ENDPOINT create COUNT   stores COUNT Secrets of 256 KiB
//	program ENDPOINT list LIMIT     lists them in pages of LIMIT, or at once with 0
//	program ENDPOINT watch COUNT    receives COUNT of them as the initial events of a watch
//
// Each command checks the Secrets that it reads, and prints their number.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/utils/clock"
)

const directory = "/secrets/default/"

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()

	commands := map[string]func(context.Context, storage.Interface, int) int{
		"create": create, "list": list, "watch": watch,
	}
	number, err := strconv.Atoi(os.Args[3])
	check(err)
	fmt.Println(commands[os.Args[2]](ctx, open(os.Args[1]), number))
}

func open(endpoint string) storage.Interface {
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{endpoint}})
	check(err)
	scheme := runtime.NewScheme()
	check(core.AddToScheme(scheme))
	codec := protobuf.NewSerializer(scheme, scheme)
	versioner := storage.APIObjectVersioner{}

	store, err := etcd3.New(client, etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil), codec,
		func() runtime.Object { return &core.Secret{} },
		func() runtime.Object { return &core.SecretList{} },
		nil, "/registry", "/secrets", core.Resource("secrets"), identity.NewEncryptCheckTransformer(),
		etcd3.NewDefaultLeaseManagerConfig(), etcd3.NewDefaultDecoder(codec, versioner), versioner)
	check(err)
	return store
}

func create(ctx context.Context, store storage.Interface, count int) int {
	for number := range count {
		created := secret(number)
		check(store.Create(ctx, directory+created.Name, created, nil, 0))
	}
	return count
}

func list(ctx context.Context, store storage.Interface, limit int) int {
	options := storage.ListOptions{Recursive: true, Predicate: storage.Everything}
	options.Predicate.Limit = int64(limit)
	count := 0
	for {
		var page core.SecretList
		check(store.GetList(ctx, directory, options, &page))
		for _, item := range page.Items {
			verify(&item, count)
			count++
		}
		if page.Continue == "" {
			return count
		}
		options.Predicate.Continue = page.Continue
	}
}

func watch(ctx context.Context, store storage.Interface, count int) int {
	watcher, err := store.Watch(ctx, directory, storage.ListOptions{Recursive: true, Predicate: storage.Everything})
	check(err)
	defer watcher.Stop()
	for number := range count {
		verify((<-watcher.ResultChan()).Object.(*core.Secret), number)
	}
	return count
}

// secret returns a Secret whose data cannot be compressed.
func secret(number int) *core.Secret {
	data := make([]byte, 256<<10)
	rand.New(rand.NewSource(int64(number))).Read(data)
	return &core.Secret{
		TypeMeta:   meta.TypeMeta{APIVersion: "v1", Kind: "Secret"},
		ObjectMeta: meta.ObjectMeta{Namespace: "default", Name: fmt.Sprintf("s%05d", number)},
		Data:       map[string][]byte{"data": data},
	}
}

func verify(found *core.Secret, number int) {
	expected := secret(number)
	if found.Name != expected.Name || !bytes.Equal(found.Data["data"], expected.Data["data"]) {
		log.Fatalf("%s differs from %s", found.Name, expected.Name)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
