"""A slow, obvious model of grants, and random roles and names to compare the doors with it.

A role is a mapping from verbs to lists, as in the configuration. The model shares no code with the product.
"""

import itertools
import re

PATTERN_VERBS = ("call", "serve", "publish", "subscribe", "prioritize")
PREFIX_VERBS = ("read", "write", "lock", "count", "enqueue", "dequeue")
VERBS = PATTERN_VERBS + PREFIX_VERBS
EITHER = {"discover": ("call", "serve"), "inspect": ("enqueue", "dequeue"), "read_counter": ("read", "count")}
EVERYTHING = {verb: ["#" if verb in PATTERN_VERBS else ""] for verb in VERBS}

WORDS = ("pay", "pay", "pay", "blog", "blog", "Pay", "payx", "p%61y", "pay%2Eblog", "pay/blog")
PIECES = ("pay/", "pay/", "blog/", "pay", "Pay/", "/", ".", "../", "%2F", "p%61y/", "x")
RESERVED = ("locks/", "leaders/", "semaphores/", "barriers/", "failover/", "policy/", "other/", "locks")


def draw_pattern(rng):
    words = [rng.choice((*WORDS, "*", "*")) for _ in range(rng.choice((0, 1, 1, 1, 1, 2, 2, 2)))]
    return ".".join(words + ["#"] * (not words or rng.random() < 0.5))


def draw_roles(rng, count=3):
    def grant(verb):
        return draw_pattern(rng) if verb in PATTERN_VERBS else "".join(rng.choices(PIECES, k=rng.choice((1, 1, 2))))

    return {f"team{n}": {verb: [grant(verb) for _ in range(rng.randrange(4))] for verb in VERBS} for n in range(count)}


def draw_name(rng, action):
    """A name for an action. Some are invalid at a door: it may refuse those as such."""
    if action in ("subscribe", "join"):
        return draw_pattern(rng)
    if action in ("call", "serve", "discover", "publish", "prioritize"):
        words = rng.choices((*WORDS, *WORDS, "*", "#", ""), k=rng.randint(1, 3))
        return rng.choice(("",) * 12 + ("body.", "body-parts.0f.", "mpreg.")) + ".".join(words)
    name = "".join(rng.choices((*PIECES, "*", "#"), k=rng.randint(1, 3)))
    if action in ("read", "write", "count", "read_counter") and rng.random() < 0.25:
        return "mpreg." + rng.choice(RESERVED) + rng.choice((name, draw_name(rng, "serve")))
    return name


def matches(pattern, name):
    words = {"*": r"\.[^.]*", "#": r"(\..*)?"}
    return bool(re.fullmatch("".join(words.get(it, re.escape(f".{it}")) for it in pattern.split(".")), f".{name}"))


def topics_of(pattern, grants):
    """Enough topics of a pattern to tell the grants apart."""
    words = {"other", *(word for each in (pattern, *grants) for word in each.split("."))} - {"*", "#"}
    topics = (".".join(it) for length in (1, 2, 3) for it in itertools.product(sorted(words), repeat=length))
    return [topic for topic in topics if matches(pattern, topic)]


def allows(role, action, name):
    """True if a role with grants may do this."""
    if action in EITHER:
        return any(allows(role, verb, name) for verb in EITHER[action]) and not re.fullmatch(
            r"body-parts\.\w*\.?", name
        )
    if action in ("subscribe", "join"):
        grants, enough = role.get("subscribe", ()), any if action == "subscribe" else all
        topics = topics_of(name, grants) if "*" in name or "#" in name else [name]
        return any(enough(matches(grant, topic) for topic in topics) for grant in grants)
    if action in ("call", "serve", "prioritize") and re.match(r"body\.|body-parts\.|mpreg\.", name):
        return _allows_service(role, action, name)
    if action in PATTERN_VERBS:
        return any(matches(grant, name) for grant in role.get(action, ()))
    if action in ("read", "write", "count") and name.startswith("mpreg."):
        return action != "count" and _allows_key(role, action, name)
    return any(name.startswith(grant) for grant in role.get(action, ()))


def _allows_service(role, action, name):
    if found := re.fullmatch(r"body\.(.*)", name):
        return allows(role, action, found[1])
    if found := re.fullmatch(r"body-parts\.[^.]*\.(.+)", name):
        return allows(role, "discover" if action == "call" else action, found[1])
    return name.startswith("body-parts.") and action == "call" and bool(role.get("call") or role.get("serve"))


def _allows_key(role, action, key):
    if found := re.fullmatch(r"mpreg\.(?:locks|leaders)/(.*)", key):
        return allows(role, "lock", found[1])
    if found := re.fullmatch(r"mpreg\.(?:semaphores|barriers)/(?:(.*)/)?[^/]*", key):
        return allows(role, "lock", found[1] or "")
    if found := re.fullmatch(r"mpreg\.(?:failover|policy)/(.*)", key):
        return allows(role, "serve" if action == "write" else "discover", found[1])
    return False
