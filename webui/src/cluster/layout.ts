// Geometry of the map. No link crosses a tile: three tiles form a ring, more stand in two rows or
// columns with the links between them, and on a phone in one column with the links beside it.

export type Point = [x: number, y: number];

export interface Box {
  left: number;
  top: number;
  width: number;
  height: number;
}

export interface Layout {
  shape: 'ring' | 'rows' | 'columns' | 'list';
  boxes: Box[]; // consecutive ones are neighbours
  height: number;
  gap: number; // the room for links
}

/** Route is a cubic Bézier curve. */
export type Route = [Point, Point, Point, Point];

const fullHeight = 164;
const briefHeight = 48;
const minWidth = 216;
const maxWidth = 300;
const spacing = 14;
const minGap = 170;

export function layOut(count: number, width: number, brief = false): Layout {
  const tileHeight = brief ? briefHeight : fullHeight;
  const place = (shape: Layout['shape'], gap: number, tileWidth: number, corner: (i: number) => Point): Layout => {
    const boxes = Array.from({ length: count }, (_, i) => corner(i)).map(([left, top]) => ({ left, top, width: tileWidth, height: tileHeight }));
    return { shape, gap, boxes, height: Math.max(...boxes.map(({ top }) => top)) + tileHeight };
  };
  const step = tileHeight + (brief ? spacing / 2 : spacing);
  if (width < 2 * minWidth + minGap) {
    const gap = Math.min(width - minWidth, 64, 20 + 10 * count);
    return place('list', gap, width - gap, (i) => [0, i * step]);
  }
  const wide = Math.min(maxWidth, (width - minGap) / 2);
  const margin = Math.max(0, (width - 2 * wide - 320) / 2);
  const [left, right] = [margin, width - margin - wide];
  if (count === 3) return place('ring', 56, wide, (i) => (i === 0 ? [(width - wide) / 2, 0] : [i === 1 ? right : left, tileHeight + 56]));
  const half = Math.ceil(count / 2);
  const share = (i: number): number => (i < half ? (i + 0.5) / half : (count - i - 0.5) / (count - half));
  const narrow = Math.min(maxWidth, (width + spacing) / half - spacing);
  if (count > 4 && narrow >= minWidth) return place('rows', minGap, narrow, (i) => [share(i) * (width + spacing) - (narrow + spacing) / 2, i < half ? 0 : tileHeight + minGap]);
  return place('columns', right - left - wide, wide, (i) => [i < half ? left : right, (share(i) * half - 0.5) * step]);
}

/** facing is the direction in which a link leaves a tile for another one. */
function facing({ shape, boxes }: Layout, own: Box, other: Box): Point {
  if (shape === 'ring') return other.top < own.top ? [0, -1] : [Math.sign(other.left - own.left), 0];
  if (shape === 'rows') return [0, own.top === 0 ? 1 : -1];
  return [own.left === boxes[0]!.left ? 1 : -1, 0];
}

/** port is where a link meets the edge of a tile. */
const port = ({ left, top, width, height }: Box, [x, y]: Point, shift: number): Point => [left + (width * (1 + x)) / 2 - y * shift, top + (height * (1 + y)) / 2 + x * shift];

/** route connects two tiles. lane shifts it sideways by so many pixels, to the same side in both directions. */
export function route(layout: Layout, from: number, to: number, lane = 0): Route {
  const [first, second] = [layout.boxes[from]!, layout.boxes[to]!];
  const [out, back] = [facing(layout, first, second), facing(layout, second, first)];
  const shift = from < to ? lane : -lane;
  const [a, d] = [port(first, out, shift), port(second, back, -shift)];
  const [dx, dy] = [Math.abs(d[0] - a[0]), Math.abs(d[1] - a[1])];
  // A link to the same side is an arc, and a longer arc clears the shorter ones.
  const arc = layout.gap * (layout.shape === 'list' ? 1.25 : 0.9) * Math.min(1, 0.3 + (dx + dy) / 700);
  const control = ([x, y]: Point, direction: Point): Point => {
    const reach = String(out) === String(back) ? arc : 0.6 * (direction[0] === 0 ? dy : dx);
    return [x + direction[0] * reach, y + direction[1] * reach];
  };
  return [a, control(a, out), control(d, back), d];
}

export function pathOf([a, b, c, d]: Route): string {
  return `M${a.join()}C${b.join()} ${c.join()} ${d.join()}`;
}

export function pointOn([a, b, c, d]: Route, t: number): Point {
  const along = (axis: 0 | 1): number => (1 - t) ** 3 * a[axis] + 3 * (1 - t) ** 2 * t * b[axis] + 3 * (1 - t) * t ** 2 * c[axis] + t ** 3 * d[axis];
  return [along(0), along(1)];
}

/** placeLabels finds a spot on each route that earlier labels have left free, if there is one. */
export function placeLabels(routes: Route[], height = 26): (Point | undefined)[] {
  const spots: (Point | undefined)[] = [];
  const free = ([x, y]: Point): boolean => spots.every((other) => !other || Math.abs(other[0] - x) > 140 || Math.abs(other[1] - y) > height);
  for (const curve of routes) spots.push([0.5, 0.3, 0.7].map((t) => pointOn(curve, t)).find(free));
  return spots;
}
