// Draws a landscape from a seed. Lengths are in heights of the picture, so a seed looks the same at every size.
/* exported drawLandscape */

/** Their number shares no factor with that of the scenes, so consecutive seeds go through all pairs. */
const LIGHTS = [
  { zenith: '#2a72c9', haze: '#d3ecf7', sun: '#fffbe6', land: '#4f9460', shade: '#12382b' },
  { zenith: '#54438f', haze: '#ffb067', sun: '#fff0bd', land: '#a8476b', shade: '#291738' },
  { zenith: '#3c9db3', haze: '#f5efd0', sun: '#ffffff', land: '#3a8e8c', shade: '#0d303c' },
  { zenith: '#4b8fcf', haze: '#ffe6bd', sun: '#fffdf0', land: '#dd8a3c', shade: '#64271a' },
  { zenith: '#0a1238', haze: '#5577b8', sun: '#f3f5ff', land: '#24386e', shade: '#070d22', night: true },
  { zenith: '#5aa7e6', haze: '#fdf4cd', sun: '#ffffff', land: '#9dba45', shade: '#2a5223' },
  { zenith: '#7f93dc', haze: '#ffd6d0', sun: '#fffaf0', land: '#8079bb', shade: '#232857' },
];
const SCENES = ['lake', 'hills', 'sea', 'mountains', 'forest'];
const RIDGE_POINTS = 256;
const JPEG_QUALITY = 0.9;

/** @type {(from: string, to: string, share: number) => string} */
const mix = (from, to, share) => `color-mix(in srgb, ${from}, ${to} ${Math.round(share * 100)}%)`;

class Painter {
  /**
   * @param {CanvasRenderingContext2D} context
   * @param {number} seed
   * @param {number} width
   */
  constructor(context, seed, width) {
    this.context = context;
    this.state = Math.imul(seed + 1, 0x9e3779b1);
    this.width = width;
    this.light = LIGHTS[seed % LIGHTS.length];
    this.sunX = this.random(0.25, 0.75) * width;
  }

  /** Draws a number with a 32-bit xorshift generator. */
  random(from = 0, to = 1) {
    this.state ^= this.state << 13;
    this.state ^= this.state >>> 17;
    this.state ^= this.state << 5;
    return from + ((this.state >>> 0) / 2 ** 32) * (to - from);
  }

  /** @type {(top: number, bottom: number, from: string, to: string) => CanvasGradient} */
  gradient(top, bottom, from, to) {
    const gradient = this.context.createLinearGradient(0, top, 0, bottom);
    gradient.addColorStop(0, from);
    gradient.addColorStop(1, to);
    return gradient;
  }

  /** @type {(points: number[][], fill: string | CanvasGradient) => void} */
  polygon(points, fill) {
    this.context.beginPath();
    for (const [x, y] of points) this.context.lineTo(x, y);
    this.context.fillStyle = fill;
    this.context.fill();
  }

  /**
   * Paints an ellipse that fades out beyond the share `core` of its radius.
   * @type {(x: number, y: number, radiusX: number, radiusY: number, colour: string, core?: number) => void}
   */
  glow(x, y, radiusX, radiusY, colour, core = 0) {
    const { context } = this;
    context.save();
    context.transform(radiusX, 0, 0, radiusY, x, y);
    context.fillStyle = context.createRadialGradient(0, 0, core, 0, 0, 1);
    context.fillStyle.addColorStop(0, colour);
    context.fillStyle.addColorStop(1, `${colour.slice(0, 7)}00`);
    context.fillRect(-1, -1, 2, 2);
    context.restore();
  }

  sky() {
    const { zenith, haze, sun, night } = this.light;
    this.context.fillStyle = this.gradient(0, 0.58, zenith, haze);
    this.context.fillRect(0, 0, this.width, 1);
    for (let star = 0; night && star < 120; star += 1) {
      const radius = this.random(0.001, 0.004);
      this.glow(this.random(0, this.width), this.random(0, 0.5), radius, radius, sun, 0.4);
    }
    const sunY = this.random(0.15, 0.4);
    this.glow(this.sunX, sunY, 0.3, 0.3, `${sun}${night ? '30' : '80'}`);
    this.glow(this.sunX, sunY, 0.05, 0.05, sun, 0.85);
    for (let cloud = 0; !night && cloud < 5; cloud += 1) {
      const x = this.random(0, this.width);
      const y = this.random(0.06, 0.36);
      for (let puff = 0; puff < 12; puff += 1) {
        this.glow(x + this.random(-0.14, 0.14), y + this.random(-0.02, 0.02), 0.11, 0.018, `${sun}48`);
      }
    }
  }

  /**
   * Returns a skyline by midpoint displacement. A roughness of 0.3 gives hills, and 0.55 rocks.
   * @type {(level: number, height: number, roughness: number) => number[][]}
   */
  skyline(level, height, roughness) {
    let levels = Array.from({ length: 5 }, () => level - this.random(0, height));
    for (let spread = height * roughness * 0.6; levels.length < RIDGE_POINTS; spread *= roughness) {
      const between = (left, right) => (left + right) / 2 + this.random(-spread, spread);
      levels = levels.flatMap((y, index, all) => (index ? [between(all[index - 1], y), y] : [y]));
    }
    return levels.map((y, index) => [(index / RIDGE_POINTS) * this.width, y]);
  }

  /** @type {(level: number) => number[][]} */
  wave(level) {
    const phase = this.random(0, 7);
    const frequency = this.random(2.5, 5);
    const columns = Array.from({ length: RIDGE_POINTS + 1 }, (_, index) => (index / RIDGE_POINTS) * this.width);
    return columns.map((x) => [x, level + 0.05 * Math.sin(phase + x * frequency)]);
  }

  /**
   * Fills the land below a skyline. Nearness goes from 0, lost in haze, to 1.
   * @type {(points: number[][], nearness: number, trees?: number) => void}
   */
  ridge(points, nearness, trees = 0) {
    const { haze, land, shade } = this.light;
    const colour = nearness < 0.5 ? mix(haze, land, nearness * 2) : mix(land, shade, nearness * 2 - 1);
    const top = Math.min(...points.map(([, y]) => y));
    const fill = this.gradient(top, top + 0.35, colour, mix(colour, haze, 0.6 * (1 - nearness)));
    this.polygon([...points, [this.width, 1], [0, 1]], fill);
    for (let tree = 0; tree < trees; tree += 1) {
      const [x, y] = points[Math.floor(this.random(0, points.length))];
      this.fir(x, y + 0.01, this.random(0.12, 0.24) * nearness ** 2 + 0.02, fill);
    }
  }

  /** @type {(x: number, y: number, height: number, fill: CanvasGradient) => void} */
  fir(x, y, height, fill) {
    for (let tier = 0; tier < 7; tier += 1) {
      const base = y - height * tier * 0.12;
      const half = height * (0.2 - tier * 0.024);
      this.polygon([[x - half, base], [x, base - height * 0.28], [x + half, base]], fill);
    }
  }

  /** @param {number} shore The water mirrors what is above this level. */
  water(shore) {
    const { context, width, light } = this;
    context.save();
    context.beginPath();
    context.rect(0, shore, width, 1);
    context.clip();
    context.transform(1, 0, 0, -1, 0, 2 * shore);
    context.drawImage(context.canvas, 0, 0, width, 1);
    context.restore();
    context.fillStyle = this.gradient(shore, 1, `${light.zenith}50`, `${light.zenith}f0`);
    context.fillRect(0, shore, width, 1);
    for (let ripple = 0; ripple < 120; ripple += 1) {
      const x = ripple % 2 ? this.random(0, width) : this.sunX + this.random(-0.07, 0.07);
      this.glow(x, shore + this.random() ** 2 * 0.4, this.random(0.02, 0.09), 0.002, `${light.sun}70`);
    }
  }

  lake() {
    this.ridge(this.skyline(0.5, 0.26, 0.55), 0.3);
    this.ridge(this.skyline(0.6, 0.16, 0.5), 0.5);
    this.ridge(this.skyline(0.65, 0.03, 0.4), 0.68, 45);
    this.water(0.66);
  }

  hills() {
    for (let row = 0; row < 5; row += 1) this.ridge(this.wave(0.54 + row * 0.085), 0.2 + row * 0.15, row > 2 ? 3 : 0);
  }

  sea() {
    this.ridge(this.skyline(0.66, 0.18, 0.45), 0.4);
    this.water(0.6);
    const x = this.random(0.3, 0.7) * this.width;
    this.polygon([[x - 0.08, 0.76], [x + 0.09, 0.755], [x + 0.06, 0.785], [x - 0.065, 0.785]], this.light.shade);
    this.polygon([[x, 0.54], [x, 0.75], [x - 0.075, 0.75]], this.light.sun);
    this.polygon([[x + 0.006, 0.57], [x + 0.08, 0.745], [x + 0.006, 0.75]], '#e2614b');
  }

  mountains() {
    for (let row = 0; row < 5; row += 1) {
      this.ridge(this.skyline(0.55 + row * 0.11, 0.3 - row * 0.03, 0.54), 0.24 + row * 0.18);
    }
  }

  forest() {
    this.ridge(this.skyline(0.58, 0.28, 0.52), 0.22);
    for (let row = 0; row < 4; row += 1) {
      this.ridge(this.skyline(0.68 + row * 0.105, 0.1, 0.3), 0.4 + row * 0.2, 110 - row * 30);
    }
  }

  /** @param {number} levels */
  grain(levels) {
    const { canvas } = this.context;
    const image = this.context.getImageData(0, 0, canvas.width, canvas.height);
    const { data } = image;
    for (let pixel = 0; pixel < data.length; pixel += 4) {
      const noise = this.random(-levels, levels);
      for (let channel = 0; channel < 3; channel += 1) data[pixel + channel] += noise;
    }
    this.context.putImageData(image, 0, 0);
  }
}

/** @type {(width: number, height: number) => CanvasRenderingContext2D} */
const newContext = (width, height) => Object.assign(document.createElement('canvas'), { width, height })
  .getContext('2d', { willReadFrequently: true });

/** @param {HTMLCanvasElement} canvas */
function turnLeft(canvas) {
  const context = newContext(canvas.height, canvas.width);
  context.transform(0, -1, 1, 0, 0, canvas.width);
  context.drawImage(canvas, 0, 0);
  return context.canvas;
}

/**
 * @param {{ seed: number, width: number, height: number, grain: number, sideways: boolean }} landscape
 * @returns {string} a JPEG as a data URL
 */
function drawLandscape({ seed, width, height, grain, sideways }) {
  const context = newContext(width, height);
  context.scale(height, height);
  const painter = new Painter(context, seed, width / height);
  painter.sky();
  painter[SCENES[seed % SCENES.length]]();
  if (grain) painter.grain(grain);
  return (sideways ? turnLeft(context.canvas) : context.canvas).toDataURL('image/jpeg', JPEG_QUALITY);
}
