// Draws each `.chart` with uPlot, from the JSON that the server puts into its `.data` element.
(() => {
  "use strict";

  // These types are those of src/unit.rs, the console's view/chart.rs and the bench's html/static_chart.rs.
  /** @typedef {"count" | "seconds" | "microseconds" | "bytes" | "bytes_per_second" | "percent" | "nines"} Unit */
  /** @typedef {{ unit: Unit, times: number[], series: { label: string, values: (number | null)[] }[] }} Chart */
  /** @typedef {{ label: string, colour: number, stroke: "strong" | "faint" | "dashed", points: [number, number | null][] }} Line */
  /** @typedef {{ label: string, colour: number, at: [number, number], range: [number, number] }} Mark */
  /** @typedef {{ x_unit: Unit, unit: Unit, lines: Line[], marks: Mark[], bytes_per_record: number | null }} StaticChart */

  /** The time axis spans at least this, so that the first samples do not fill it. */
  const SPAN_MS_MIN = 60_000;
  /** @type {Record<Exclude<Unit, "nines">, [number, string][]>} */
  const SCALES = {
    count: [[1e9, "G"], [1e6, "M"], [1e3, "k"], [1, ""]],
    seconds: [[86400, " d"], [3600, " h"], [60, " min"], [1, " s"]],
    microseconds: [[1e6, " s"], [1e3, " ms"], [1, " µs"]],
    bytes: [[2 ** 30, " GiB"], [2 ** 20, " MiB"], [2 ** 10, " KiB"], [1, " B"]],
    bytes_per_second: [[1e9, " GB/s"], [1e6, " MB/s"], [1e3, " kB/s"], [1, " B/s"]],
    percent: [[1, " %"]],
  };
  const DAYS = [1, 2, 7, 30, 100, 1000, 10000].map((days) => days * 86400);
  /** Steps of an axis that are round in the unit. @type {Record<string, number[]>} */
  const STEPS = {
    count: Array.from({ length: 45 }, (_, index) => [1, 2, 5][index % 3] * 10 ** Math.floor(index / 3)),
    seconds: [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, ...DAYS],
    bytes: Array.from({ length: 50 }, (_, index) => 2 ** index),
  };
  /** Each colour has a pattern in print, because a printer may have no colours. */
  const PRINT_DASHES = [[], [7, 3], [2, 3], [9, 3, 2, 3], [4, 4], [12, 4]];
  const printing = matchMedia("print");

  /** @type {Map<HTMLElement, { plot: uPlot, labels: string }>} */
  const drawn = new Map();

  /** @param {Unit} unit @param {number} value @param {Intl.NumberFormatOptions} [digits] */
  function formatValue(unit, value, digits) {
    if (unit === "nines") return `${(100 - 100 / 10 ** value).toFixed(Math.max(Math.ceil(value) - 2, 0))} %`;
    const [size, suffix] = SCALES[unit].find(([size]) => value >= size) ?? SCALES[unit][SCALES[unit].length - 1];
    return `${(value / size).toLocaleString("en-US", digits ?? { maximumFractionDigits: value / size < 100 ? 1 : 0 })}${suffix}`;
  }

  /** @param {number} time */
  function formatClock(time) {
    return new Date(time).toISOString().slice(11, 19);
  }

  /** @param {HTMLElement} container */
  function themeOf(container) {
    const style = getComputedStyle(container);
    const colour = (/** @type {string} */ name) => style.getPropertyValue(`--${name}`);
    const grid = { stroke: colour("line"), width: 1 };
    const axis = { stroke: colour("muted"), font: `11px ${style.fontFamily}`, ticks: { show: false }, grid };
    return { colour, axis, fontFamily: style.fontFamily };
  }

  /** @param {HTMLElement} container @param {Chart} chart @returns {uPlot.Options} */
  function liveOptions(container, { unit, series }) {
    const { colour, axis } = themeOf(container);
    /** The legend shows the latest sample while the pointer is elsewhere. @type {uPlot.Series.Value} */
    const legendValue = (plot, value, line, index) => {
      const shown = index === null ? plot.data[line][plot.data[line].length - 1] : value;
      if (shown === null || shown === undefined) return "–";
      return line === 0 ? formatClock(shown) : formatValue(unit, shown);
    };
    return {
      width: container.clientWidth,
      height: 168,
      ms: 1,
      padding: [10, 24, 0, 0],
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_plot, first, last) => [Math.min(first ?? Date.now(), (last ?? Date.now()) - SPAN_MS_MIN), last ?? Date.now()] },
        y: { range: (_plot, _lowest, highest) => [0, Math.max((highest ?? 0) * 1.15, 4)] },
      },
      axes: [
        { ...axis, size: 24, space: 90, grid: { show: false }, values: (_plot, times) => times.map(formatClock) },
        { ...axis, size: 58, incrs: STEPS[unit], values: (_plot, values) => values.map((value) => formatValue(unit, value)) },
      ],
      series: [
        { label: "UTC", value: legendValue },
        ...series.map(({ label }, index) => ({
          label,
          value: legendValue,
          width: 1.5,
          points: { show: false },
          stroke: colour(`series-${index % 5}`),
          fill: series.length === 1 ? `${colour("series-0")}1f` : undefined,
        })),
      ],
    };
  }

  /** @param {HTMLElement} container @param {StaticChart} chart @returns {uPlot.Options} */
  function staticOptions(container, { x_unit, unit, lines, marks, bytes_per_record }) {
    const { colour, axis } = themeOf(container);
    /** @param {Unit} unit @param {number | null | undefined} value */
    const show = (unit, value) => (typeof value === "number" ? formatValue(unit, value, { maximumSignificantDigits: 3 }) : "");
    /** @param {Unit} unit @param {number} headroom @returns {uPlot.Scale} */
    const scaleOf = (unit, headroom) => unit === "microseconds"
      ? { time: false, distr: 3, range: (_plot, lowest, highest) => uPlot.rangeLog(lowest ?? 1, (highest ?? 1) * headroom, 10, true) }
      : { time: false, range: (_plot, _lowest, highest) => [0, (highest || 1) * headroom] };
    /** @param {Unit} unit @returns {uPlot.Axis} */
    const axisOf = (unit, factor = 1) => ({
      ...axis,
      incrs: unit === "nines" ? STEPS.count : [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, ...(STEPS[unit] ?? STEPS.count)],
      values: (_plot, values) => values.map((value) => show(unit, value && value * factor)),
    });
    /** @type {uPlot.Series.Value} */
    const legendValue = (_plot, value) =>
      (show(unit, value) || "–") + (value && bytes_per_record ? `, ${show("bytes_per_second", value * bytes_per_record)}` : "");
    return {
      width: container.clientWidth,
      height: 240,
      padding: [10, bytes_per_record ? 0 : 36, 0, 0],
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      scales: { x: scaleOf(x_unit, 1), y: scaleOf(unit, 1.15) },
      axes: [
        { ...axisOf(x_unit), size: 24, space: 60 },
        { ...axisOf(unit), size: 64 },
        { ...axisOf("bytes_per_second", bytes_per_record ?? 0), show: !!bytes_per_record, size: 72, side: 1, grid: { show: false } },
      ],
      series: [
        { label: "at", value: (_plot, x) => show(x_unit, x) || "–" },
        ...lines.map((line) => ({
          label: line.label,
          class: line.stroke,
          value: legendValue,
          width: line.stroke === "strong" ? 2 : 1,
          dash: line.stroke === "dashed" ? [2, 4] : PRINT_DASHES[printing.matches ? line.colour : 0],
          points: { show: false },
          paths: uPlot.paths.stepped?.({ align: -1, alignGaps: -1 }),
          stroke: colour(`series-${line.colour}`) + (line.stroke === "faint" ? "66" : ""),
        })),
      ],
      hooks: { draw: [(plot) => marks.forEach((mark) => drawMark(plot, mark))] },
    };
  }

  /** uPlot needs each line's value at every x of any line. @param {Line[]} lines @returns {uPlot.AlignedData} */
  function align(lines) {
    const xs = [...new Set(lines.flatMap(({ points }) => points.map(([x]) => x)))].sort((a, b) => a - b);
    return [xs, ...lines.map(({ points }) => {
      let next = 0;
      return xs.map((x) => {
        while (points[next]?.[0] < x) next++;
        return points[next]?.[1] ?? null;
      });
    })];
  }

  /** @param {uPlot} plot @param {Mark} mark */
  function drawMark(plot, mark) {
    const [{ colour, fontFamily }, { ctx }, pixel] = [themeOf(plot.root), plot, uPlot.pxRatio];
    const x = plot.valToPos(mark.at[0], "x", true);
    const [y, bottom, top] = [mark.at[1], ...mark.range].map((value) => plot.valToPos(value, "y", true));
    ctx.save();
    ctx.fillStyle = colour(`series-${mark.colour}`);
    ctx.fillRect(x - pixel / 2, top, pixel, bottom - top);
    ctx.beginPath();
    ctx.arc(x, y, 3.5 * pixel, 0, 2 * Math.PI);
    ctx.fill();
    Object.assign(ctx, { fillStyle: colour("ink"), font: `${11 * pixel}px ${fontFamily}`, textAlign: "center", textBaseline: "bottom" });
    ctx.fillText(mark.label, x, top - 5 * pixel);
    ctx.restore();
  }

  const resizes = new ResizeObserver((entries) => {
    for (const { target } of entries) {
      const plot = drawn.get(/** @type {HTMLElement} */ (target))?.plot;
      plot?.setSize({ width: target.clientWidth, height: plot.height });
    }
  });

  /** @param {Element} chart @param {boolean} hasNewColours */
  function draw(chart, hasNewColours) {
    const container = /** @type {HTMLElement} */ (chart.querySelector(".plot"));
    /** @type {Chart | StaticChart} */
    const data = JSON.parse(chart.querySelector(".data")?.textContent ?? "");
    const isLive = "times" in data;
    /** @type {uPlot.AlignedData} */
    const columns = isLive ? [data.times, ...data.series.map(({ values }) => values)] : align(data.lines);
    const labels = JSON.stringify((isLive ? data.series : data.lines).map(({ label }) => label));
    const before = drawn.get(container);
    if (before?.labels === labels && !hasNewColours) {
      before.plot.setData(columns);
      return;
    }
    before?.plot.destroy();
    const options = isLive ? liveOptions(container, data) : staticOptions(container, data);
    drawn.set(container, { plot: new uPlot(options, columns, container), labels });
    resizes.observe(container);
  }

  const drawAll = () => document.querySelectorAll(".chart").forEach((chart) => draw(chart, true));
  drawAll();
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawAll);
  printing.addEventListener("change", drawAll);
  document.addEventListener("htmx:after:settle", ({ target }) => {
    const chart = target instanceof Element && target.closest(".chart");
    if (chart) draw(chart, false);
  });
})();
