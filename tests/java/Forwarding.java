import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;

/** JDBC against a replica that forwards writes. The argument is its port. */
public final class Forwarding {
    private Forwarding() {}

    public static void main(String[] arguments) throws SQLException {
        String url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres?sslmode=require";
        try (Connection connection = DriverManager.getConnection(url, "alice", "secret");
                Statement statement = connection.createStatement();
                PreparedStatement insert = connection.prepareStatement("insert into beans values (?)");
                PreparedStatement count = connection.prepareStatement("select count(*) from beans")) {
            statement.execute("create table beans (n int primary key)");
            // The driver prepares a statement on the server at its fifth use.
            for (int n = 1; n <= 10; n++) {
                insert.setInt(1, n);
                insert.executeUpdate();
                expect(n, count);
            }

            connection.setAutoCommit(false);
            for (int n = 11; n <= 2000; n++) {
                insert.setInt(1, n);
                insert.addBatch();
            }
            insert.executeBatch();
            Savepoint savepoint = connection.setSavepoint();
            statement.execute("delete from beans");
            expect(0, count);
            connection.rollback(savepoint);
            connection.commit();

            connection.setReadOnly(true);
            statement.setFetchSize(100);
            int fetched = 0;
            try (ResultSet rows = statement.executeQuery("select n from beans")) {
                while (rows.next()) {
                    fetched++;
                }
            }
            expect(fetched, count);
            expect(2000, count);
            connection.commit();
        }
    }

    private static void expect(int wanted, PreparedStatement query) throws SQLException {
        try (ResultSet rows = query.executeQuery()) {
            if (!rows.next() || rows.getInt(1) != wanted) {
                throw new AssertionError("expected " + wanted + ", got " + rows.getInt(1));
            }
        }
    }
}
