import java.math.BigDecimal;
import java.sql.*;
import java.util.*;

/** Prints the tables, the columns of orders, and the rows of a query in text and in binary form. */
public class Orders {
  public static void main(String[] arguments) throws Exception {
    try (Connection connection = DriverManager.getConnection(arguments[0] + "?prepareThreshold=1")) {
      if (!connection.isValid(120)) throw new AssertionError();
      DatabaseMetaData about = connection.getMetaData();
      print("schema", about.getSchemas(), "TABLE_SCHEM");
      print("table", about.getTables(null, null, "%", new String[] {"TABLE"}), "TABLE_NAME");
      print("column", about.getColumns(null, connection.getSchema(), "orders", "%"), "COLUMN_NAME");
      print("key", about.getPrimaryKeys(null, connection.getSchema(), "orders"), "COLUMN_NAME");
      print("key", about.getImportedKeys(null, connection.getSchema(), "orders"), "FK_NAME");
      print("key", about.getIndexInfo(null, connection.getSchema(), "orders", false, true), "INDEX_NAME");
      print("right", about.getTablePrivileges(null, connection.getSchema(), "orders"), "PRIVILEGE");
      print("type", about.getTypeInfo(), "TYPE_NAME");
      print("function", about.getFunctions(null, null, "%"), "FUNCTION_NAME");
      System.out.println("keywords " + about.getSQLKeywords());
      connection.setAutoCommit(false);
      connection.setReadOnly(true);
      PreparedStatement query = connection.prepareStatement(arguments[1]);
      query.setFetchSize(2);
      for (int run = 0; run < 2; run++) {
        query.setBigDecimal(1, new BigDecimal("0.001"));
        query.setTimestamp(2, new Timestamp(0));
        query.setDate(3, java.sql.Date.valueOf("1999-01-01"));
        for (ResultSet rows = query.executeQuery(); rows.next(); ) {
          StringJoiner line = new StringJoiner("|", "row ", "");
          for (int column = 1; column <= rows.getMetaData().getColumnCount(); column++) {
            Object value = rows.getObject(column);
            if (value instanceof Timestamp) value = ((Timestamp) value).toInstant();
            if (value instanceof Array) value = Arrays.toString((Object[]) ((Array) value).getArray());
            line.add(String.valueOf(value));
          }
          System.out.println(line);
        }
      }
      connection.commit();
    }
    if (arguments.length > 2) readApp(arguments[0], arguments[2]);
  }

  /** Prints what a connection finds whose current schema is an app. */
  static void readApp(String url, String app) throws SQLException {
    try (Connection connection = DriverManager.getConnection(url + "?currentSchema=" + app)) {
      System.out.println("current " + connection.getSchema());
      print("count", connection.createStatement().executeQuery("select * from counts"), "value");
      connection.setSchema("public");
      System.out.println("current " + connection.getSchema());
    }
  }

  static void print(String label, ResultSet rows, String column) throws SQLException {
    while (rows.next()) System.out.println(label + " " + rows.getString(column));
  }
}
