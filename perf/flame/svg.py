"""Renders a profile as a self-contained SVG flame graph, with tooltips and click to zoom.

The root is at the top (an icicle graph), so the first screen shows the widest frames however deep any stack is.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from html import escape

from perf.flame.stacks import Frame, Kind, Profile

WIDTH = 1200
ROW = 17
TOP = 56
LETTER = 6.7  # The width of a character at the font size used.
NARROWEST = 0.3  # In pixels. Narrower frames would only make the file larger.
DEPTH_MAX = 100
HUES: dict[Kind, int] = {"Python": 115, "Cython": 48, "C": 12, "kernel": 205, "unknown": 290}

STYLE = """\
text { font: 11px monospace; pointer-events: none; fill: #1a1a1a; }
.title { font: 15px sans-serif; }
.f rect { stroke: #fff; stroke-width: .5; cursor: pointer; }
.f rect:hover { stroke: #000; stroke-width: 1; }"""

# A click zooms in so that the frame fills the width. Frames outside it are hidden.
SCRIPT = """\
const frames = [...document.querySelectorAll('g.f')];
function show(from, share) {
  for (const g of frames) {
    const x = (+g.dataset.x - from) / share, w = +g.dataset.w / share;
    const left = Math.max(0, x), right = Math.min(1, x + w), [rect, text] = [g.children[1], g.children[2]];
    g.style.display = right - left > 0.0002 ? '' : 'none';
    rect.setAttribute('x', left * WIDTH);
    rect.setAttribute('width', Math.max(0, (right - left) * WIDTH));
    text.setAttribute('x', left * WIDTH + 3);
    const letters = Math.floor((right - left) * WIDTH / LETTER) - 1, name = g.dataset.n;
    text.textContent = letters < 3 ? '' : name.length > letters ? name.slice(0, letters - 1) + '…' : name;
  }
}
for (const g of frames) g.addEventListener('click', () => show(+g.dataset.x, +g.dataset.w));"""


@dataclass
class Node:
    """A node of the call tree. `samples` includes those of its children."""

    frame: Frame
    samples: int = 0
    children: dict[Frame, Node] = field(default_factory=dict)


def call_tree(profile: Profile) -> Node:
    """Build the call tree. A stack of more than DEPTH_MAX frames keeps its outermost and innermost ones."""
    root = Node(Frame("all"), profile.total())
    for stack, samples in profile.items():
        node = root
        half = DEPTH_MAX // 2
        for frame in stack if len(stack) <= DEPTH_MAX else (*stack[:half], Frame("[frames omitted]"), *stack[-half:]):
            node = node.children.setdefault(frame, Node(frame))
            node.samples += samples
    return root


def lay_out(node: Node, total: int, x: float = 0.0, depth: int = 0) -> Iterator[tuple[Node, float, float, int]]:
    """Yield each node, its left edge and width as fractions of the total, and its depth. Siblings are sorted."""
    yield node, x, node.samples / total, depth
    for _, child in sorted(node.children.items()):
        if child.samples / total * WIDTH >= NARROWEST:
            yield from lay_out(child, total, x, depth + 1)
        x += child.samples / total


def colour(kind: Kind, name: str = "") -> str:
    """Return the colour of a kind of frame, in a shade that is stable for each name."""
    return f"hsl({HUES[kind]}, 70%, {68 + sum(name.encode()) % 12}%)"


def legend(profile: Profile) -> Iterator[str]:
    """Yield an entry for each kind of frame in the profile, with the share of the samples that end in that kind."""
    own: Counter[Kind] = Counter()
    for stack, samples in profile.items():
        own[stack[-1].kind] += samples
    present = {frame.kind for stack in profile for frame in stack}
    for index, kind in enumerate(kind for kind in HUES if kind in present):
        x = 10 + 170 * index
        yield f'<rect x="{x}" y="34" width="12" height="12" fill="{colour(kind)}"/>'
        yield f'<text x="{x + 17}" y="44">{kind}: {own[kind] / profile.total():.0%} self</text>'
    yield f'<text x="{WIDTH - 10}" y="44" text-anchor="end">Click a frame to zoom, and "all" to reset.</text>'


def render(profile: Profile, title: str) -> str:
    """Return the SVG text of a profile that has at least one sample."""
    root = call_tree(profile)
    nodes = list(lay_out(root, root.samples))
    height = TOP + ROW * (max(depth for *_, depth in nodes) + 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}">',
        f'<style>{STYLE}</style><rect width="100%" height="100%" fill="#fcfaf5"/>',
        f'<text class="title" x="10" y="22">{escape(title)}: {root.samples} samples</text>',
        *legend(profile),
    ]
    for node, x, width, depth in nodes:
        name = node.frame.label
        y = TOP + ROW * depth
        letters = int(width * WIDTH / LETTER) - 1
        # The labels are also written here, because a browser runs no script in an embedded image.
        shown = "" if letters < 3 else name if len(name) <= letters else f"{name[: letters - 1]}…"
        kind, fill = (node.frame.kind, colour(node.frame.kind, name)) if depth else ("", "#ddd")
        parts.append(
            f'<g class="f" data-x="{x:.6f}" data-w="{width:.6f}" data-n="{escape(name)}" data-kind="{kind}">'
            f"<title>{escape(name)}: {node.samples} samples, {width:.2%}</title>"
            f'<rect x="{x * WIDTH:.2f}" y="{y}" width="{width * WIDTH:.2f}" height="{ROW - 1}" fill="{fill}"/>'
            f'<text x="{x * WIDTH + 3:.2f}" y="{y + 12}">{escape(shown)}</text></g>'
        )
    script = SCRIPT.replace("WIDTH", str(WIDTH)).replace("LETTER", str(LETTER))
    return "\n".join([*parts, f"<script>//<![CDATA[\n{script}\n//]]></script>", "</svg>", ""])
