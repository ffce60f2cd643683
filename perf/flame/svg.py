"""Renders folded stacks as a self-contained SVG flame graph, with tooltips and click to zoom."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from html import escape

WIDTH = 1200
ROW = 17
TOP = 40
LETTER = 6.7  # width of a character at the font size used
NARROWEST = 0.3  # pixels; narrower frames would only make the file larger

STYLE = """\
text { font: 11px monospace; pointer-events: none; fill: #1a1a1a; }
.title { font: 15px sans-serif; }
rect { stroke: #fff; stroke-width: .5; }
rect:hover { stroke: #000; stroke-width: 1; }"""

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
for (const g of frames) g.addEventListener('click', () => show(+g.dataset.x, +g.dataset.w));
show(0, 1);"""


@dataclass
class Frame:
    """A node of the call tree. `samples` includes those of its children."""

    name: str
    samples: int = 0
    children: dict[str, "Frame"] = field(default_factory=dict)

    def child(self, name: str) -> "Frame":
        return self.children.setdefault(name, Frame(name))


def call_tree(folded: Counter[tuple[str, ...]]) -> Frame:
    """Build the call tree from the count of each stack. A stack lists its outermost function first."""
    root = Frame("all")
    for stack, samples in folded.items():
        frame = root
        frame.samples += samples
        for name in stack:
            frame = frame.child(name)
            frame.samples += samples
    return root


def lay_out(frame: Frame, total: int, x: float = 0.0, depth: int = 0) -> Iterator[tuple[Frame, float, float, int]]:
    """Yield each frame, its left edge and width as fractions of the total, and its depth. Siblings are sorted by
    name.
    """
    width = frame.samples / total
    yield frame, x, width, depth
    for _, child in sorted(frame.children.items()):
        if child.samples / total * WIDTH >= NARROWEST:
            yield from lay_out(child, total, x, depth + 1)
        x += child.samples / total


def colour(name: str) -> str:
    """Return a stable colour for a function: blue for the kernel, green for Python, and otherwise yellow to red."""
    shade = sum(name.encode()) % 30
    if name.endswith("_[k]"):
        return f"hsl({205 + shade // 2}, 65%, 72%)"
    if ".py" in name:
        return f"hsl({105 + shade}, 50%, 68%)"
    return f"hsl({15 + shade}, 85%, {62 + shade % 10}%)"


def render(folded: Counter[tuple[str, ...]], title: str) -> str:
    """Return the SVG text. Raises ValueError if there are no samples."""
    root = call_tree(folded)
    if not root.samples:
        raise ValueError("no samples: was the process busy?")
    frames = list(lay_out(root, root.samples))
    height = TOP + ROW * (max(depth for *_, depth in frames) + 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}">',
        f'<style>{STYLE}</style><rect width="100%" height="100%" fill="#fcfaf5"/>',
        f'<text class="title" x="10" y="22">{escape(title)}: {root.samples} samples</text>',
    ]
    for frame, x, width, depth in frames:
        y = height - ROW * (depth + 1.5)
        share = f"{escape(frame.name)}: {frame.samples} samples, {100 * width:.2f} %"
        parts.append(
            f'<g class="f" data-x="{x:.6f}" data-w="{width:.6f}" data-n="{escape(frame.name)}"><title>{share}</title>'
            f'<rect x="{x * WIDTH:.2f}" y="{y}" width="{width * WIDTH:.2f}" height="{ROW - 1}"'
            f' fill="{colour(frame.name)}"/><text x="{x * WIDTH + 3:.2f}" y="{y + 12}"></text></g>'
        )
    script = SCRIPT.replace("WIDTH", str(WIDTH)).replace("LETTER", str(LETTER))
    return "\n".join([*parts, f"<script>//<![CDATA[\n{script}\n//]]></script>", "</svg>", ""])
