"""Reads a public API from rustdoc's JSON, and compares two of them."""

# Stable programs cannot name these traits.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "TrivialClone"}


class Api:
    """Everything that a program can name in some crates, by public path."""

    def __init__(self, crates, internal_modules=()):
        self.crates = crates
        self.internal_modules = internal_modules
        # The signature of each item.
        self.items = {}
        # The members of each type that a program can construct or match in full.
        self.exhaustive = {}
        # The items of each trait that an implementation must define.
        self.required = {}

        for name, crate in crates.items():
            self.add(crate, crate["index"][str(crate["root"])], name)

    def add(self, crate, item, path):
        if path in self.internal_modules:
            return
        [(kind, details)] = item["inner"].items()
        self.items[path] = [kind, normalize(crate, signature(kind, details))]

        if kind in ("module", "trait"):
            self.add_members(crate, details["items"], path)
        if kind == "trait":
            members = visible(crate, details["items"])
            self.required[path] = {member["name"] for member in members if is_required(member)}

        if kind in ("struct", "enum", "variant"):
            ids, has_private = members_of(kind, details)
            self.add_members(crate, ids, path)
            if not has_private and "non_exhaustive" not in item["attrs"]:
                self.exhaustive[path] = {member["name"] for member in visible(crate, ids)}

        if kind in ("struct", "enum"):
            for block in visible(crate, details["impls"]):
                self.add_impl(crate, block["inner"]["impl"], path)
        if kind == "trait":
            for block in visible(crate, details["implementations"]):
                implementor = normalize(crate, block["inner"]["impl"]["for"])
                self.items[f"{path} for {implementor}"] = "impl"

    def add_members(self, crate, ids, path):
        for member in visible(crate, ids):
            if "use" in member["inner"]:
                self.add_reexport(crate, member["inner"]["use"], path)
            else:
                self.add(crate, member, f"{path}::{member['name']}")

    def add_reexport(self, crate, use, module):
        path = module if use["is_glob"] else f"{module}::{use['name']}"
        if str(use["id"]) in crate["index"]:
            self.add(crate, crate["index"][str(use["id"])], path)
            return

        # An item keeps its signature when it moves to another crate of this API.
        origin = crate["paths"][str(use["id"])]
        other = self.crates.get(origin["path"][0])
        if other and origin["kind"] != "module":
            ids = [key for key, known in other["paths"].items() if known["path"] == origin["path"]]
            self.add(other, visible(other, ids)[0], path)
        else:
            self.items[path] = name_of(crate, use["id"])

    def add_impl(self, crate, block, path):
        trait = block["trait"]
        if trait is None:
            self.add_members(crate, block["items"], path)
            return
        if block["blanket_impl"] or block["is_negative"] or trait["path"] in UNSTABLE_TRAITS:
            return

        members = visible(crate, block["items"])
        types = {it["name"]: it["inner"] for it in members if "assoc_type" in it["inner"]}
        key = f"{path} as {normalize(crate, trait)}"
        self.items[key] = normalize(crate, [block["generics"], types])


def breaking_changes(old, new):
    """Returns the reasons why a program for `old` might not compile with `new`."""
    changes = []
    for path, old_signature in old.items.items():
        if path not in new.items:
            changes.append(f"{path}: removed")
        elif new.items[path] != old_signature:
            changes.append(f"{path}: changed")

    for path, members in old.exhaustive.items():
        if path in new.exhaustive:
            added = new.exhaustive[path] - members
            changes += [f"{path}::{name}: added to an exhaustive type" for name in added]
        elif path in new.items:
            changes.append(f"{path}: no longer exhaustive")

    for path, required in old.required.items():
        added = new.required.get(path, set()) - required
        changes += [f"{path}::{name}: needs a default" for name in added]
    return sorted(changes)


def new_exhaustive_types(released, new):
    """Returns the unreleased types that could never gain a field or a variant."""
    known = {path for api in released for path in api.items}
    types = [path for path in new.exhaustive if new.items[path][0] != "variant"]
    return [f"{path}: needs #[non_exhaustive]" for path in types if path not in known]


def visible(crate, ids):
    return [crate["index"][str(key)] for key in ids if str(key) in crate["index"]]


def members_of(kind, details):
    """Returns the IDs of the fields or variants, and whether some are private."""
    if kind == "enum":
        return details["variants"], details["has_stripped_variants"]
    if details["kind"] in ("unit", "plain"):
        return [], False

    [(shape, fields)] = details["kind"].items()
    if shape == "tuple":
        return fields, None in fields
    return fields["fields"], fields["has_stripped_fields"]


def is_required(item):
    [(kind, details)] = item["inner"].items()
    default = {"function": "has_body", "assoc_type": "type", "assoc_const": "value"}[kind]
    return not details[default]


def signature(kind, details):
    """Returns the parts of an item that its users depend on, apart from its members."""
    match kind:
        case "module":
            return None
        case "function":
            parameters = [type_ for _name, type_ in details["sig"]["inputs"]]
            return [details["header"], details["generics"], parameters, details["sig"]["output"]]
        case "struct" | "enum":
            return details["generics"]
        case "variant":
            return details["discriminant"]
        case "trait":
            return [details["generics"], details["bounds"], details["is_dyn_compatible"]]
        case "constant" | "static" | "assoc_const":
            return details["type"]
        case _:
            return details


def normalize(crate, value):
    """Replaces references to items, whose IDs and spelling vary, with their names."""
    if isinstance(value, list):
        return [normalize(crate, element) for element in value]
    if not isinstance(value, dict):
        return value
    if "id" in value:
        return f"{name_of(crate, value['id'])}{normalize(crate, value['args']) or ''}"
    return {key: normalize(crate, field) for key, field in value.items()}


def name_of(crate, key):
    """Returns an item's crate and name. The modules between them may be private."""
    path = crate["paths"][str(key)]["path"]
    return f"{path[0]}::{path[-1]}"
