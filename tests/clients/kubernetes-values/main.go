// What Kubernetes stores, by its own encoder.
//
//	types   writes the table of crates/clients/kubernetes: the fields of every kind that is stored
//	values  writes a line for each kind: its name, a stored value in base64, the same as JSON
//
// `cargo xtask kubernetes` runs the first, tests/black_box/applications/kubernetes_values.rs both.
package main

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	admissionregistrationv1alpha1 "k8s.io/api/admissionregistration/v1alpha1"
	admissionregistrationv1beta1 "k8s.io/api/admissionregistration/v1beta1"
	apiserverinternalv1alpha1 "k8s.io/api/apiserverinternal/v1alpha1"
	appsv1 "k8s.io/api/apps/v1"
	appsv1beta1 "k8s.io/api/apps/v1beta1"
	appsv1beta2 "k8s.io/api/apps/v1beta2"
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	batchv1 "k8s.io/api/batch/v1"
	batchv1beta1 "k8s.io/api/batch/v1beta1"
	certificatesv1 "k8s.io/api/certificates/v1"
	certificatesv1alpha1 "k8s.io/api/certificates/v1alpha1"
	certificatesv1beta1 "k8s.io/api/certificates/v1beta1"
	coordinationv1 "k8s.io/api/coordination/v1"
	coordinationv1alpha2 "k8s.io/api/coordination/v1alpha2"
	coordinationv1beta1 "k8s.io/api/coordination/v1beta1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	discoveryv1beta1 "k8s.io/api/discovery/v1beta1"
	eventsv1 "k8s.io/api/events/v1"
	eventsv1beta1 "k8s.io/api/events/v1beta1"
	extensionsv1beta1 "k8s.io/api/extensions/v1beta1"
	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	flowcontrolv1beta1 "k8s.io/api/flowcontrol/v1beta1"
	flowcontrolv1beta2 "k8s.io/api/flowcontrol/v1beta2"
	flowcontrolv1beta3 "k8s.io/api/flowcontrol/v1beta3"
	lifecyclev1alpha1 "k8s.io/api/lifecycle/v1alpha1"
	networkingv1 "k8s.io/api/networking/v1"
	networkingv1beta1 "k8s.io/api/networking/v1beta1"
	nodev1 "k8s.io/api/node/v1"
	nodev1alpha1 "k8s.io/api/node/v1alpha1"
	nodev1beta1 "k8s.io/api/node/v1beta1"
	policyv1 "k8s.io/api/policy/v1"
	policyv1beta1 "k8s.io/api/policy/v1beta1"
	rbacv1 "k8s.io/api/rbac/v1"
	rbacv1alpha1 "k8s.io/api/rbac/v1alpha1"
	rbacv1beta1 "k8s.io/api/rbac/v1beta1"
	resourcev1 "k8s.io/api/resource/v1"
	resourcev1alpha3 "k8s.io/api/resource/v1alpha3"
	resourcev1beta1 "k8s.io/api/resource/v1beta1"
	resourcev1beta2 "k8s.io/api/resource/v1beta2"
	schedulingv1 "k8s.io/api/scheduling/v1"
	schedulingv1alpha3 "k8s.io/api/scheduling/v1alpha3"
	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"
	storagev1 "k8s.io/api/storage/v1"
	storagev1alpha1 "k8s.io/api/storage/v1alpha1"
	storagev1beta1 "k8s.io/api/storage/v1beta1"
	storagemigrationv1 "k8s.io/api/storagemigration/v1"
	storagemigrationv1beta1 "k8s.io/api/storagemigration/v1beta1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// The groups whose kinds are stored.
var groups = []func(*runtime.Scheme) error{
	admissionregistrationv1.AddToScheme,
	admissionregistrationv1alpha1.AddToScheme,
	admissionregistrationv1beta1.AddToScheme,
	apiserverinternalv1alpha1.AddToScheme,
	appsv1.AddToScheme,
	appsv1beta1.AddToScheme,
	appsv1beta2.AddToScheme,
	autoscalingv1.AddToScheme,
	autoscalingv2.AddToScheme,
	batchv1.AddToScheme,
	batchv1beta1.AddToScheme,
	certificatesv1.AddToScheme,
	certificatesv1alpha1.AddToScheme,
	certificatesv1beta1.AddToScheme,
	coordinationv1.AddToScheme,
	coordinationv1alpha2.AddToScheme,
	coordinationv1beta1.AddToScheme,
	corev1.AddToScheme,
	discoveryv1.AddToScheme,
	discoveryv1beta1.AddToScheme,
	eventsv1.AddToScheme,
	eventsv1beta1.AddToScheme,
	extensionsv1beta1.AddToScheme,
	flowcontrolv1.AddToScheme,
	flowcontrolv1beta1.AddToScheme,
	flowcontrolv1beta2.AddToScheme,
	flowcontrolv1beta3.AddToScheme,
	lifecyclev1alpha1.AddToScheme,
	networkingv1.AddToScheme,
	networkingv1beta1.AddToScheme,
	nodev1.AddToScheme,
	nodev1alpha1.AddToScheme,
	nodev1beta1.AddToScheme,
	policyv1.AddToScheme,
	policyv1beta1.AddToScheme,
	rbacv1.AddToScheme,
	rbacv1alpha1.AddToScheme,
	rbacv1beta1.AddToScheme,
	resourcev1.AddToScheme,
	resourcev1alpha3.AddToScheme,
	resourcev1beta1.AddToScheme,
	resourcev1beta2.AddToScheme,
	schedulingv1.AddToScheme,
	schedulingv1alpha3.AddToScheme,
	schedulingv1beta1.AddToScheme,
	storagev1.AddToScheme,
	storagev1alpha1.AddToScheme,
	storagev1beta1.AddToScheme,
	storagemigrationv1.AddToScheme,
	storagemigrationv1beta1.AddToScheme,
}

func main() {
	scheme := runtime.NewScheme()
	for _, add := range groups {
		if err := add(scheme); err != nil {
			log.Fatal(err)
		}
	}
	var kinds []schema.GroupVersionKind
	for kind, fields := range scheme.AllKnownTypes() {
		// Lists and options are never stored.
		if _, ok := fields.FieldByName("ObjectMeta"); ok && kind.Version != runtime.APIVersionInternal {
			kinds = append(kinds, kind)
		}
	}
	slices.SortFunc(kinds, func(a, b schema.GroupVersionKind) int {
		return strings.Compare(a.String(), b.String())
	})
	switch strings.Join(os.Args[1:], " ") {
	case "types":
		writeTypes(scheme, kinds)
	case "values":
		writeValues(scheme, kinds)
	default:
		log.Fatal("usage: types | values")
	}
}

// Types whose JSON is not that of their fields, and lists of strings that are messages.
var special = map[string]string{
	"meta/v1.Time":                    "time",
	"meta/v1.MicroTime":               "microtime",
	"meta/v1.Duration":                "duration",
	"meta/v1.FieldsV1":                "json",
	"pkg/runtime.RawExtension":        "json",
	"api/resource.Quantity":           "quantity",
	"util/intstr.IntOrString":         "intorstring",
	"certificates/v1.ExtraValue":      "texts",
	"certificates/v1beta1.ExtraValue": "texts",
}

// Messages by their names, each with its fields.
type table map[string]string

func writeTypes(scheme *runtime.Scheme, kinds []schema.GroupVersionKind) {
	messages := table{}
	lines := map[string]bool{}
	for _, kind := range kinds {
		fields := scheme.AllKnownTypes()[kind]
		if fields.Name() != kind.Kind {
			log.Fatalf("%s is called %s", kind, fields.Name())
		}
		messages.add(fields)
		lines[fmt.Sprintf("%s = %s", kind.GroupVersion(), folder(fields))] = true
	}
	for name, fields := range messages {
		lines[name+fields] = true
	}
	fmt.Println("# Written by `cargo xtask kubernetes`; `schema.rs` says what the lines mean.")
	sorted := make([]string, 0, len(lines))
	for line := range lines {
		sorted = append(sorted, line)
	}
	slices.Sort(sorted)
	fmt.Println(strings.Join(sorted, "\n"))
}

// The last two parts of the package, which are group and version.
func folder(t reflect.Type) string {
	parts := strings.Split(t.PkgPath(), "/")
	return strings.Join(parts[max(0, len(parts)-2):], "/")
}

func (messages table) add(t reflect.Type) {
	name := folder(t) + "." + t.Name()
	if _, known := messages[name]; known {
		return
	}
	messages[name] = ""
	var fields strings.Builder
	for i := range t.NumField() {
		field := t.Field(i)
		tag, stored := field.Tag.Lookup("protobuf")
		if !stored {
			continue
		}
		json := strings.Split(field.Tag.Get("json"), ",")
		flags := ""
		if slices.Contains(json[1:], "omitempty") {
			flags += "?"
		}
		if slices.Contains(json[1:], "omitzero") {
			flags += "~"
		}
		kind := strings.ReplaceAll(messages.kind(field.Type), folder(t)+".", ".")
		fmt.Fprintf(&fields, " %s%s:%s:%s", json[0], flags, strings.Split(tag, ",")[1], kind)
	}
	messages[name] = fields.String()
}

func (messages table) kind(t reflect.Type) string {
	if name, ok := special[folder(t)+"."+t.Name()]; ok {
		return name
	}
	switch t.Kind() {
	case reflect.Struct:
		messages.add(t)
		return folder(t) + "." + t.Name()
	case reflect.Pointer:
		return "*" + messages.kind(t.Elem())
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return "bytes"
		}
		return "[]" + messages.kind(t.Elem())
	case reflect.Map:
		return "{}" + messages.kind(t.Elem())
	case reflect.String, reflect.Bool, reflect.Int32, reflect.Int64:
		return t.Kind().String()
	}
	log.Fatalf("no name for %s", t)
	return ""
}

func writeValues(scheme *runtime.Scheme, kinds []schema.GroupVersionKind) {
	encoder := protobuf.NewSerializer(scheme, scheme)
	for _, kind := range kinds {
		for _, depth := range []int{1, 9} {
			object, err := scheme.New(kind)
			if err != nil {
				log.Fatal(err)
			}
			(&filler{}).fill(reflect.ValueOf(object).Elem(), depth)
			object.GetObjectKind().SetGroupVersionKind(kind)
			var stored bytes.Buffer
			if err := encoder.Encode(object, &stored); err != nil {
				log.Fatal(kind, err)
			}
			fmt.Println(kind.GroupVersion(), kind.Kind,
				base64.StdEncoding.EncodeToString(stored.Bytes()), sortedJSON(object))
		}
	}
}

// JSON with the fields in the order of their names, as kubectl shows it.
func sortedJSON(object any) string {
	text, err := json.Marshal(object)
	if err != nil {
		log.Fatal(err)
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var value any
	if err := decoder.Decode(&value); err != nil {
		log.Fatal(err)
	}
	if text, err = json.Marshal(value); err != nil {
		log.Fatal(err)
	}
	return string(text)
}

// Gives every field a value of its own, down to a depth; fields below it stay empty.
type filler struct{ count int }

func (f *filler) fill(v reflect.Value, depth int) {
	f.count++
	switch v.Addr().Interface().(type) {
	case *metav1.Time:
		v.Set(reflect.ValueOf(metav1.Unix(1700000000+int64(f.count), 0)))
		return
	case *metav1.MicroTime:
		v.Set(reflect.ValueOf(metav1.NewMicroTime(time.Unix(1700000000, int64(f.count)*1000))))
		return
	case *metav1.Duration:
		v.Set(reflect.ValueOf(metav1.Duration{Duration: time.Duration(f.count) * time.Second}))
		return
	case *metav1.FieldsV1:
		v.Set(reflect.ValueOf(metav1.FieldsV1{Raw: []byte(`{"f:a":{".":{},"f:b":{}}}`)}))
		return
	case *runtime.RawExtension:
		v.Set(reflect.ValueOf(runtime.RawExtension{Raw: []byte(`{"a":[1,null,"b"]}`)}))
		return
	case *resource.Quantity:
		v.Set(reflect.ValueOf(resource.MustParse(fmt.Sprintf("%dm", f.count))))
		return
	case *intstr.IntOrString:
		v.Set(reflect.ValueOf(intstr.FromInt32(int32(f.count))))
		if f.count%2 == 0 {
			v.Set(reflect.ValueOf(intstr.FromString("50%")))
		}
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if depth > 0 && v.Type().Field(i).Name != "TypeMeta" {
				f.fill(v.Field(i), depth-1)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		f.fill(v.Elem(), depth)
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			v.SetBytes([]byte{byte(f.count), 0xff})
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), 1+f.count%2, 2))
		for i := range v.Len() {
			f.fill(v.Index(i), depth)
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for _, name := range []string{"b/c", "a"} {
			value := reflect.New(v.Type().Elem()).Elem()
			f.fill(value, depth)
			v.SetMapIndex(reflect.ValueOf(name).Convert(v.Type().Key()), value)
		}
	case reflect.String:
		text := []string{"text <#>", "yes", "two\nlines #\n", "é: #"}[f.count%4]
		v.SetString(strings.ReplaceAll(text, "#", fmt.Sprint(f.count)))
	case reflect.Bool:
		v.SetBool(f.count%2 == 0)
	case reflect.Int32, reflect.Int64:
		v.SetInt(int64(f.count) * []int64{1, -1}[f.count%2])
	default:
		log.Fatalf("no value for %s", v.Type())
	}
}
