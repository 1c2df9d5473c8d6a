// The layout of a treemap: rectangles whose areas follow their sizes, and which are as square as possible.

/** Returns a rectangle for each size. The sizes are positive, and the largest one comes first. */
export function treemap(sizes, width, height) {
  const scale = (width * height) / sum(sizes);
  const areas = sizes.map((size) => size * scale);
  const free = { x: 0, y: 0, width, height };
  const rectangles = [];
  while (areas.length > 0) {
    // A row lies along the shorter side of the free space, and grows while that makes its worst rectangle better.
    const side = Math.min(free.width, free.height);
    const row = [areas.shift()];
    while (areas.length > 0 && worstRatio([...row, areas[0]], side) <= worstRatio(row, side)) row.push(areas.shift());
    rectangles.push(...placeRow(row, free));
  }
  return rectangles;
}

function sum(numbers) {
  return numbers.reduce((total, number) => total + number, 0);
}

function worstRatio(row, side) {
  const thickness = sum(row) / side;
  return Math.max(thickness ** 2 / row.at(-1), row[0] / thickness ** 2);
}

/** Returns the rectangles of a row, and takes their space from `free`. */
function placeRow(row, free) {
  const isColumn = free.width >= free.height;
  const [along, length, across, thickness] = isColumn ? ["y", "height", "x", "width"] : ["x", "width", "y", "height"];
  const used = sum(row) / free[length];
  let position = free[along];
  const rectangles = row.map((area) => {
    const rectangle = { [along]: position, [length]: area / used, [across]: free[across], [thickness]: used };
    position += area / used;
    return rectangle;
  });
  free[across] += used;
  free[thickness] -= used;
  return rectangles;
}
