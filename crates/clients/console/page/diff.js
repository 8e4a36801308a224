// The difference between two lists of lines, by their longest common subsequence.
//
// Time and memory are the product of the two lengths, which value.js bounds.

/** Returns all lines as `{ sign, text }`; the sign is "-", "+" or " ". */
export function diff(before, after) {
  // Lines are compared by number, so that their length does not matter.
  const numbers = new Map([...before, ...after].map((line, at) => [line, at]));
  const [a, b] = [before, after].map((lines) => lines.map((line) => numbers.get(line)));

  // common[i][j] is how many lines a[i..] and b[j..] have in common.
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] =
        a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }

  const lines = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (a[i] === b[j]) {
      lines.push({ sign: " ", text: before[i++] });
      j++;
    } else if (j === b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1])) {
      lines.push({ sign: "-", text: before[i++] });
    } else {
      lines.push({ sign: "+", text: after[j++] });
    }
  }
  return lines;
}
