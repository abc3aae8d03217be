// Geometry of the topology. Tiles stand in two rows, or two columns where rows do not fit, and
// every link runs through the gap between them, so no link crosses a tile.

export type Point = [x: number, y: number];

export interface Tile {
  box: { left: number; top: number; width: number; height: number };
  port: Point; // the middle of the edge that faces the gap
  facing: Point; // unit vector into the gap
}

export interface Layout {
  tiles: Tile[]; // around the gap, so that consecutive tiles are neighbours
  height: number;
  gap: number;
}

const tileHeight = 104;
const minWidth = 140;
const maxWidth = 210;
const spacing = 8;

export function layOut(count: number, width: number): Layout {
  const first = Math.max(1, Math.floor(count / 2));
  const longest = Math.ceil(count / 2);
  const rows = count === 1 || (count > 2 && longest * (minWidth + spacing) <= width);
  const tileWidth = Math.min(maxWidth, rows ? width / longest - spacing : width * 0.4);
  const gap = rows ? Math.min(170, 50 + 15 * count) : width - 2 * tileWidth;
  const height = count === 1 ? tileHeight : rows ? 2 * tileHeight + gap : longest * (tileHeight + spacing);
  const tiles = Array.from({ length: count }, (_, i): Tile => {
    const near = i < first;
    const share = near ? (i + 0.5) / first : (count - i - 0.5) / (count - first);
    const left = rows ? share * width - tileWidth / 2 : near ? 0 : width - tileWidth;
    const top = rows ? (near ? 0 : height - tileHeight) : share * height - tileHeight / 2;
    const sign = near ? 1 : -1;
    const facing: Point = rows ? [0, sign] : [sign, 0];
    return { box: { left, top, width: tileWidth, height: tileHeight }, facing, port: [left + (tileWidth * (1 + facing[0])) / 2, top + (tileHeight * (1 + facing[1])) / 2] };
  });
  return { tiles, height, gap };
}

/** route is the SVG path between two tiles. lane moves its ends along their edges to separate parallel paths. */
export function route(from: Tile, to: Tile, gap: number, lane = 0): { path: string; middle: Point } {
  const sameSide = String(from.facing) === String(to.facing);
  const along = from.facing[0] === 0 ? 0 : 1;
  const reach = gap * (sameSide ? 0.3 : 0.4);
  const end = ({ port, facing }: Tile, other: Tile): [Point, Point] => {
    const at: Point = [...port];
    at[along] += sameSide && other.port[along] < port[along] ? -lane : lane;
    return [at, [at[0] + facing[0] * reach, at[1] + facing[1] * reach]];
  };
  const [a, b] = end(from, to);
  const [d, c] = end(to, from);
  const middle = (axis: 0 | 1): number => (a[axis] + 3 * b[axis] + 3 * c[axis] + d[axis]) / 8;
  return { path: `M${a.join()}C${b.join()} ${c.join()} ${d.join()}`, middle: [middle(0), middle(1)] };
}
